"""The adoption and rotation of master keys, and their status."""
