"""The tools that move data into or out of a store, with the clients of ``sos.tools.transfer``.

- ``backup`` copies a cluster to a directory or a bucket, and ``restore`` brings it back.
- ``importer`` copies buckets from another S3 store or from directories.
- ``conversion`` imports a MinIO volume in place. Like ``restore``, it runs a ``private_store``.
"""
