"""Stores versions that keep the Last-Modified and ETag of another store or of a backup.

``messages`` defines what `sos import` and `sos restore --bucket` send, and ``versions`` stores it.
``replicas`` stores the blobs of `sos restore --missing`. Only the root-only bulk routes and mirrors
call this package. See ``sos.catalog.rules.objects.imports``.
"""
