"""A member's work on erasure-coded blobs. See docs/internals/blob-lifecycle.md."""
