"""Runs real nodes under load and faults, and checks the history. Read ``driver`` first."""
