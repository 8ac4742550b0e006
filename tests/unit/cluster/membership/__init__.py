"""Unit tests of ``sos.cluster.membership``."""
