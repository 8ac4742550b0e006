"""The cluster's TLS state: when TLS becomes required, and how the cluster key is rotated.

``key_state`` is what one node knows, and ``key_file`` stores it. ``local`` turns it into the node's
credentials. ``coordinator`` keeps it in step with the catalog and the other members. See
docs/internals/raft.md, "Node TLS and key rotation".
"""
