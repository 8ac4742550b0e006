"""The stores that an import reads.

``source`` declares the interface. ``s3_store`` implements it over S3, and ``local_store`` over
MinIO's drives or a folder tree.
"""
