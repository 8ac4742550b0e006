"""The rules for blobs, and for where their replicas and fragments are stored."""
