"""The records of mirrors and of their sources. Pure."""
