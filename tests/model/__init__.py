"""Explicit-state models of the member protocol; ``tests/unit/test_member_model.py`` searches them."""
