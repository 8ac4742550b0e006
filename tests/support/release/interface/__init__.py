"""Observes the interface of SOS as one fact per line. ``pinned/`` holds the released facts."""
