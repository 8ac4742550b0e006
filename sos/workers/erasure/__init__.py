"""A member's work on erasure-coded blobs. See docs/internals/erasure-coding.md."""
