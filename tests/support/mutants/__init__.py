"""Deliberate bugs that the tests must catch. Read ``definitions`` first."""
