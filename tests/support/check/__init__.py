"""Selects the tests of ``scripts/check.py``, and records their results and CPU times."""
