"""`sos import`: copies buckets from an S3 endpoint or from directories into a running cluster.

``run`` calls ``bucket`` for one bucket after another. There, ``settings`` reads the configuration,
and ``scan`` fills an ``inventory`` from the source's listings. ``review`` and ``settings_plan``
decide what may be written. ``settings_import`` then stores the configuration, and ``copier`` stores
the missing versions. ``comparison`` checks the result against new listings.
``source`` declares the other store, which ``s3_store`` reads over S3 and ``local_store`` from
MinIO's drives or a folder tree. ``digests`` decides whether a body is intact, and
``report`` holds the outcome. ``minio_identities`` stores the users and quotas that ``minio_source``
reads.
"""
