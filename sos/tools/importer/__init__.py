"""`sos import`: copies buckets from any S3 endpoint into a running cluster.

``run`` calls ``bucket`` for one bucket after another. There, ``settings`` carries over the
configuration, ``scan`` fills an ``inventory`` from the source's listings, and ``copier`` stores
the missing versions. ``comparison`` then checks the result against new listings.
``listing`` and ``source`` read the other store, ``digests`` decides whether a body is intact, and
``report`` holds the outcome. ``minio_identities`` stores the users and quotas that ``minio_source``
reads.
"""
