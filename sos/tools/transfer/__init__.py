"""The clients that backup, restore and import use to move data.

``s3_client`` talks to any S3 store through a ``transport``. Commands use that client too.
``destination`` stores a backup's files in a directory or a bucket, which ``locks`` guards.
The export, ingest and missing-blob clients reach a cluster through ``bulk_client``.
``version_copier`` writes versions in order, and ``meter`` counts the progress.
``settings_order`` decides when each setting of a bucket is written, and ``protection_writer``
writes it.
"""
