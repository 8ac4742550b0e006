"""`sos restore`: builds a data directory from a backup, or returns one bucket to a cluster.

- ``node``: the steps of a full restore. ``target`` guards its directory, ``catalog`` rewrites the
  rows for the new cluster, and ``bodies`` writes the inline bodies and blob files.
- ``bucket``: the restore of one bucket, through the ingest routes.
- ``staging``: a local copy of a backup's rows, in which both forms look up objects.

See docs/internals/recovery.md, "Restoring a backup".
"""
