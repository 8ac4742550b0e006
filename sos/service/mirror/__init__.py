"""Mirrors: read-only copies of buckets in another cluster. See docs/internals/catalog.md."""
