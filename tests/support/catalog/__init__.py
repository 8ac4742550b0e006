"""Drivers of a real catalog without a node. ``samples`` has the commands that they apply."""
