"""Serves the change feed of a bucket: ``changes`` reads events, and ``waiters`` waits for them."""
