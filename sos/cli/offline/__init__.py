"""The commands that work on the directory of a stopped node."""
