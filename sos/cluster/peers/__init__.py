"""What cores exchange outside Raft.

``messages`` declares the wire format, and ``state`` stores the latest report of each peer.
"""
