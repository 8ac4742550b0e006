"""Delivers bucket events to webhooks, from the leader's gateway 0.

``delivery`` runs one ``subscription`` for each bucket and webhook, which posts with a ``sender``.
"""
