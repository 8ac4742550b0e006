"""Decides when background work runs: resync, scrub, lifecycle, GC, compaction and snapshots.

The schedulers run in the core. Most of them start jobs that ``sos.workers`` executes in gateway 0.
Read ``leader_jobs`` first for the pattern, and then ``resync``.
"""
