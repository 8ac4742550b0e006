"""Builds the components of a gateway from the node's configuration.

Read ``components`` first: it opens the catalog, the blob storage and the blob port. ``services``
builds the S3 handlers on top of those, and ``jobs`` adds the background workers of gateway 0.
"""
