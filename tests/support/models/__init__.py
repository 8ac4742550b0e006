"""Explicit-state models of the membership protocol and the quorum read.

Read ``raft`` first: it has the Raft model and the search. ``wipes`` and ``changes`` add the
product's membership rules, and ``tests/unit/cluster/membership/test_model.py`` runs them.
``quorum_reads`` adds the reads, and ``tests/unit/raft/test_quorum_read_model.py`` runs it.
``drops`` models the dropping of replicas, and ``tests/unit/workers/test_drop_model.py`` runs it.
"""
