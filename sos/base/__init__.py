"""Foundations that every other package may import: errors, limits, clocks, logs and metrics.

This package also wraps the checksum, cipher and msgpack libraries. Read ``errors`` first, because
its classes say whether a failed request may have been applied.
"""
