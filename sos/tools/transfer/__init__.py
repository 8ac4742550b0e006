"""The clients that backup, restore and import use to move data.

``s3_client`` talks to any S3 store, and ``destination`` stores a backup's files in a directory or a
bucket. The other modules use the bulk channel of a cluster's admin port.
"""
