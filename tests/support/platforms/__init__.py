"""Checks on Linux that SOS can run on macOS and Windows."""
