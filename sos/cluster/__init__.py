"""The logic that makes a group of cores one cluster, on top of Raft and the catalog.

Read ``local_member`` first: it lists every component that a core runs as a member. ``requests``
serves the gateways' writes and reads. ``peers`` declares and stores what cores exchange outside
Raft, and ``inbox`` dispatches it. The other subpackages cover formation (``bootstrap``), membership
changes, health and status, recovery, and the scheduling of background jobs.
``sos.node.core.wiring`` connects the components, and pyproject.toml has their import order.
"""
