"""The node port: connections between nodes that carry Raft and formation messages.

Read ``node_transport`` first. It combines ``connection_table`` (which connections exist) with
``identity_policy`` and ``identity_rules`` (which peers are accepted). ``connection`` runs one
stream of ``sos.peer`` through a ``codec``. ``dialer`` and ``join`` keep peers connected.
"""
