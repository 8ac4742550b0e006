"""`sos restore`: builds a data directory, or restores a bucket or blobs into a cluster.

- ``node``: the steps of a full restore. ``target`` guards its directory, ``catalog`` rewrites the
  rows for the new cluster, and ``bodies`` writes the inline bodies and blob files.
  ``disks`` prepares the directories for those files.
- ``drives``: a full restore onto several drives. ``drive_targets`` checks and guards them, and
  ``store_process`` runs their nodes.
- ``missing``: the restore of the blobs that a running cluster lacks. ``blob_sender`` streams them.
- ``bucket``: the restore of one bucket. ``bucket_setup`` stores its settings, and ``versions`` its
  objects.
- ``staging``: a local copy of a backup's rows, in which ``node`` and ``bucket`` look up objects.

See docs/internals/raft.md, "Restoring a backup".
"""
