"""Deterministic simulation tests, which run on a virtual clock. A seed always gives the same trace.

Tests that use ``Bed`` (``tests.support.raft_sim``) run three or five real Raft engines and journals
in one process, with a simulated clock, network and disk and a small durable state machine. Tests
that use ``Cluster`` or the ``run`` fixture (``tests.support.node_sim``) run whole nodes. Read
``test_sim_raft`` and ``test_nodes`` first: they run random fault schedules. Most other modules play
hand-written schedules.
"""
