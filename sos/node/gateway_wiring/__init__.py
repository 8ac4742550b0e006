"""Builds the components of a gateway from the node's configuration.

Read ``services`` first. ``jobs`` adds the background workers of gateway 0.
"""
