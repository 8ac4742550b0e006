"""Clocks, deadlines and the pace of repeated work."""
