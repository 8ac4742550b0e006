"""Builds the status and the metrics from a member's components. Read ``status`` first."""
