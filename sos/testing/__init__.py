"""Runs real SOS clusters in tests, without root or Docker.

The public API is the names in ``__all__`` and the pytest fixtures in ``plugin``; see
docs/reference/python-api.md. Modules whose names start with an underscore may change.

pytest imports this package in every run, so its names are loaded on first use.
"""

lazy from sos.testing._cluster import AccessKey, Cluster, ClusterError

__all__ = ["AccessKey", "Cluster", "ClusterError"]
