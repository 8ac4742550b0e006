"""The blob port: the authenticated protocol that carries replicas between members.

Read ``server`` first for the routes. ``client`` calls them, and ``messages`` defines the frames.
"""
