"""Stores immutable blobs by id, replicates them to a quorum, and reads them back verified.

A committed replica survives a power loss, no unverified byte is returned, and each transfer uses
bounded memory. The package knows nothing of buckets, keys, catalog contents or the Raft leader.

Read ``quorum_writer`` for a PUT and ``reader`` for a GET. ``store`` holds the local files, and
``rpc`` is the protocol between members. docs/internals/blob-lifecycle.md gives the overview.
"""
