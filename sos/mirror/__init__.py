"""Pulls mirrored buckets from their sources. See docs/internals/catalog.md."""
