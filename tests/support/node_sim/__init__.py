"""Whole nodes in one process: cores and gateways as they are composed in production, on simulated edges.

Replaced are time, sockets, threads, disks and the machine's death; each process has an event loop of its own on one
virtual clock, so that it crashes, pauses and starts alone. LMDB is real, in memory. One seed is one run.
"""
