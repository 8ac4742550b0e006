"""A member's work on erasure-coded blobs. See docs/internals/blob-lifecycle.md.

``recoder`` encodes blobs, replaces fragments and restores replicas. ``batches`` groups its work.
"""
