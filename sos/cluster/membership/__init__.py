"""Changes the member list online: promotion of learners, and add, remove, replace and move.

Read ``reconciler`` first. It runs on the leader, collects a view of the cluster, and executes the
step that ``promotion`` and ``rules`` choose. ``discovery`` finds the nodes that want to join, and
``removal_check`` keeps a removal from losing blobs. See docs/internals/raft.md.
"""
