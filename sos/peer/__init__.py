"""Connections between nodes, which the Raft port and the blob port share.

``credentials`` holds the TLS contexts, and decides which connections a node admits.
"""
