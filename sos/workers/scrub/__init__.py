"""Periodically reads all local replicas and catalog rows to find corruption.

``worker`` runs the passes. In a pass, ``scan`` verifies the data, and ``repair`` quarantines
corrupt replicas and tracks them until they are replaced. ``lost_blobs`` lists the blobs that cannot
be repaired. ``state`` and ``progress`` hold the position.
"""
