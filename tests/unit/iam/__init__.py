"""Unit tests of identities."""
