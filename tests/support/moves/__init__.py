"""Moves a store that uses every feature, and compares what changed with what was reported."""
