"""The clients that backup, restore and import use to move data.

``s3_client`` talks to any S3 store, and ``destination`` stores a backup's files in a directory or a
bucket, which ``locks`` guards. The export, ingest and missing-blob clients reach a cluster through
``bulk_client``. ``version_copier`` writes versions in order, and ``meter`` counts the progress.
``protection_writer`` stores a bucket's settings.
"""
