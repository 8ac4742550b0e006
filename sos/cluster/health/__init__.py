"""Measures the health of this node and of the cluster, and reports it.

Read ``status_types`` first: it defines the document that ``GET /status`` returns. ``status``,
``member_status`` and ``metrics`` build that document and the metrics. The other modules each
monitor one thing: disk space and latency, catalog digests, connectivity and under-replication.
"""
