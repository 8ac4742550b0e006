"""The part of MinIO's admin API that init scripts use. See docs/reference/minio-server.md."""
