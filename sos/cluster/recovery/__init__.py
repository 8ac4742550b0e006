"""Brings a node or a cluster back after data was lost or damaged.

Read ``rebuild`` first: a damaged node moves its files to quarantine and rejoins as an empty
member. If no majority is left, ``force_recover`` starts a new epoch from the survivors, using what
``salvage`` can save. See docs/internals/raft.md.
"""
