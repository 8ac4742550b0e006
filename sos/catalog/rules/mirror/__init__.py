"""The rules of the cluster that holds a mirror (docs/internals/catalog.md)."""
