"""Decides which members store a blob, and reaches those members.

``placed_writer`` writes a new blob to the ``peers`` that placement chooses, as ``write_window``
allows. ``plan`` decides where the replicas of an existing blob belong, and ``missing_blobs`` finds
the blobs that no member can supply. ``read_repair`` fetches the intact row of a corrupt inline
body.
"""
