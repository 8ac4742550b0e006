"""S3 compatibility tests, with boto3, a raw client and unmodified third-party clients.

Most tests run over HTTP, over TLS and against a three-node cluster. Read ``conftest`` first.
"""
