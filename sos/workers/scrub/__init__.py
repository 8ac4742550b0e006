"""Periodically reads all local replicas and catalog rows to find corruption.

``worker`` runs the passes. In a pass, ``scan`` verifies the data, and ``repair`` quarantines bad
replicas and tracks them until they are replaced. ``state`` and ``progress`` hold the position.
"""
