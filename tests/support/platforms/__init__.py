"""Checks on Linux that SOS can run on other systems and processors."""
