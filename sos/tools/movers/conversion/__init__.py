"""Converts a MinIO volume into a store in the folder ``.sos`` of each drive.

``start`` decides from each drive's ``state`` whether there is work. If so, ``probes`` holds the
ports while a child process does the ``work``: it takes a ``survey``, imports the volume into a
``store_process``, and lists what it has verified in a ``manifest``. The node itself starts
afterwards, as on any other store. ``review`` notices if MinIO writes again.

Only ``cleanup`` changes MinIO's files, and it deletes only what a manifest lists.
"""
