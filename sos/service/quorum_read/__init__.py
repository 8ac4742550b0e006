"""Quorum reads: read barriers between gateways, without the cores (docs/internals/raft.md).

``rounds`` decides whether the local catalog is current, and ``connections`` carries the positions.
"""
