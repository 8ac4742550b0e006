"""Converts a MinIO volume into a store in its folder ``.sos``, and writes nowhere else.

``start`` decides whether there is work. If so, ``probes`` holds the ports while a child process
does the ``work``. The node itself starts afterwards, as on any other store.
"""
