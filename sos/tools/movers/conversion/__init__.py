"""Converts a MinIO volume into a store in the folder ``.sos`` of each drive.

``start`` reads the ``state`` of each drive, and decides whether a conversion is needed. If so, the
parent process answers health checks (``probes``) while a child process converts (``work``). The
child examines the volume (``survey``), imports it into a temporary server (``store_process``), and
lists the verified versions in a ``manifest``. The node then starts as on any other store. At later
starts, ``review`` detects whether MinIO has written to the volume again.

Only ``cleanup`` changes MinIO's files, and it deletes only what a manifest lists.
"""
