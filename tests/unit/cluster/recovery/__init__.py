"""Unit tests of ``sos.cluster.recovery``."""
