"""One machine with several drives: a node for each drive, behind one S3 and one admin address.

``layout`` decides which drive a path is, ``files`` reads and writes the drives, and ``supervisor``
runs their nodes. ``returning`` handles a drive that comes back after it was replaced, and
``growth`` turns a single node into a first drive. ``health`` decides which nodes accept clients,
and ``sos.net.connection_guard`` frees the clients of a hung node. See docs/operating/drives.md.

- Paths: ``sos.config.drive_paths``. Redundancy: ``sos.status.drive_plan``.
- Reports: ``sos.status.drives`` and ``sos.cli.operations.drive_table``.
- Stopped drives: ``sos.cli.offline.drives`` and ``sos.tools.movers.restore.drives``.
"""
