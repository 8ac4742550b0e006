"""The handshakes and framings of releases 0.2.0 and 0.3.0, which do not use TLS.

A node uses them with a peer that has not been upgraded, and with `--node-tls off`. Their bytes
must not change. ``node_codec`` serves the node port, and ``blob`` the blob port.
"""
