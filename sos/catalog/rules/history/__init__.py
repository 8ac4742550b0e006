"""The rules for bucket snapshots and history windows (docs/internals/catalog.md)."""
