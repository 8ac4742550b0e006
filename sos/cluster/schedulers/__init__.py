"""Decides when background work runs: resync, scrub, lifecycle, GC, compaction and snapshots.

The schedulers run in the core. Most of them start jobs that ``sos.workers`` executes in gateway 0.
Read ``steps`` and ``leader_jobs`` first for the patterns, and then ``resync``.
"""
