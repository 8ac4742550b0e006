"""The records and commands that say where replicas are, and where they belong. Pure."""
