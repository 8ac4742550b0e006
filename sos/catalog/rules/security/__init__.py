"""The rules for access keys, identities, master keys and TLS between nodes."""
