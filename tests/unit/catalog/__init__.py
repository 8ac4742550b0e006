"""Unit tests of ``sos.catalog``. Start with ``test_rules``."""
