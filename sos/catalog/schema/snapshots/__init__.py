"""Bucket snapshots, history, and the tasks that use them. Pure."""
