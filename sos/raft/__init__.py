"""Raft consensus on a log of opaque commands, built around PySyncObj.

An applied entry is durable on a quorum and identical on every node. A read barrier's index covers
every write that was acknowledged before the barrier was requested. Any internal failure stops the
process. The package does not know what a command means.

Read ``node`` first (``RaftNode``, the interface), then ``api`` (its types) and ``engine`` (the
PySyncObj subclass). ``log`` stores the journal, and ``transport`` connects the nodes.
docs/internals/raft.md explains the design.
"""
