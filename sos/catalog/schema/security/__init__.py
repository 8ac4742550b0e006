"""Identities, encryption and the records of keys. Pure."""
