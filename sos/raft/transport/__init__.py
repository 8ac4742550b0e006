"""Authenticated TCP connections between nodes, which carry Raft and formation messages.

Read ``node_transport`` first. It combines ``connection_table`` (which connections exist) with
``identity_policy`` and ``identity_rules`` (which peers are accepted). ``connection`` runs one
socket, using ``handshake`` and ``frames``. ``dialer`` and ``join`` open outgoing connections.
"""
