"""Explicit-state models of the membership protocol.

Read ``raft`` first: it has the Raft model and the search. ``wipes`` and ``changes`` add the
product's membership rules, and ``tests/unit/cluster/membership/test_model.py`` runs them.
"""
