"""Logs, metrics, traces and the figures that reach the status."""
