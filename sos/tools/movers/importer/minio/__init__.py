"""Imports what only MinIO has: identities, quotas, event rules and its reading of policies.

``minio_source`` reads a running MinIO, and ``minio_system`` a stopped one. ``minio_identities``
stores the result.
"""
