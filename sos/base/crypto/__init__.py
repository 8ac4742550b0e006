"""Ciphers, key wrapping and certificates."""
