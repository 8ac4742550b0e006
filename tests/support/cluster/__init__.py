"""Harnesses that run real SOS processes and servers on loopback.

Start with ``nodes``, which runs whole nodes. ``objects`` sends S3 requests to them and inspects
their disks, ``membership`` adds and removes members, and ``cores`` runs cores without gateways.
"""
