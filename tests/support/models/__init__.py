"""Explicit-state models of the member protocol; ``tests/unit/cluster/membership/test_model.py`` searches them."""
