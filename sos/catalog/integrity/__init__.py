"""Detects and repairs corruption in the catalog, because LMDB has no checksums of its own.

Read ``probe`` first: it runs before every start. ``audit`` is the full check of ``sos verify``.
``row_repair`` and ``repair`` restore inline bodies on a running and on a stopped node.
"""
