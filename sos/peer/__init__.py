"""Connections between nodes, which the node port and the blob port share.

From the socket upwards: ``dialer`` connects, ``stream`` adds TLS, ``frames`` splits the bytes, and
``handshake`` exchanges the nodes' identities or a reason from ``refusals``. ``credentials`` holds
the TLS contexts and decides which connections a node admits. ``plain`` has the protocols of
`--node-tls off`.
"""
