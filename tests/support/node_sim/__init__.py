"""A deterministic simulation of whole nodes in one process.

Cores and gateways are composed as in production. Time, sockets, threads, disks and crashes are
simulated, and LMDB is real, on a memory file system. Each process has its own event loop on a
shared virtual clock, so it can crash, pause and restart independently. A seed always gives the same
run.

Read ``cluster`` first for the API that tests use, and then ``schedule`` for random runs.
"""
