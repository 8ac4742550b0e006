"""The scenarios of ``scripts/bench.py``. ``__main__`` lists them."""
