"""A deterministic simulator for ``RaftNode``, with a virtual clock, network and disks.

Read ``cluster`` first. ``schedule`` draws faults from a seed, ``checks`` verifies the promises, and
``switches`` disables single hooks to show that the checks notice.
"""
