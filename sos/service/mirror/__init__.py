"""The source's side of mirrors, which are read-only copies of buckets in another cluster.

``source`` serves a mirror's requests with the ``messages`` and ``pages`` of a snapshot. ``bodies``
identifies stored bytes, and ``inventory`` describes objects for `sos mirror verify`. See
docs/internals/catalog.md.
"""
