"""The checking tools: ``prove`` tests a running S3 store, and ``verify`` a stopped node's files.

The two packages are independent of each other, and no node process imports them.
"""
