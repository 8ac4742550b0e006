"""Restarts and stops the processes of a running node.

``processes`` manages the children of one node on the supervisor's ``loop``. ``starts`` and
``disk_errors`` decide whether a node that has exited may start again.
"""
