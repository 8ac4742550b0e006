"""Unit tests of ``sos.cluster.schedulers``."""
