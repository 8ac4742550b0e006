"""Decides what time it is, although clocks can be wrong.

``sos.cluster.time.clocks`` takes the time of a majority, which outvotes one wrong clock. ``jumps``
compares that time with the store's trusted time, which detects that most clocks are wrong.
``trusted_clock`` keeps the trusted time running in a core, ``stop_record`` carries it across a
restart, and ``sos.status.clock_types`` describes it.
"""
