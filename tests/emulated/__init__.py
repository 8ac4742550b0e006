"""The built wheel on other systems, which `scripts/emulate.py` provides."""
