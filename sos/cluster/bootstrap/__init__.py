"""A node's identity, and how nodes form a new cluster or join an existing one.

Read ``identity`` first (the data directory and its incarnation), then ``formation``, which drives
the two-phase protocol in ``formation_rules``. docs/internals/raft.md explains the rules.
"""
