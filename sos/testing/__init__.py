"""Runs real SOS clusters in tests."""
