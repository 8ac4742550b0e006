"""The handshakes and frames of `--node-tls off`, which authenticate but do not encrypt.

A node with TLS also uses them with such a peer until the cluster requires TLS, so that the members
can switch one at a time. ``node_codec`` serves the node port, and ``blob`` the blob port.
"""
