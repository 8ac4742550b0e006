"""`sos import`: copies buckets from an S3 endpoint or from directories into a running cluster.

``run`` calls ``bucket`` for one bucket after another. There, ``review`` decides what may be
written, ``configuration`` stores the bucket's settings, and ``objects`` copies the missing
versions. ``sources`` reads the other store, and ``minio`` adds what only MinIO has. ``report``
holds the outcome.
"""
