"""The logic that makes a group of cores one cluster, on top of Raft and the catalog.

Read ``local_member`` first: it lists every component that a core runs as a member. ``proposer``
and ``read_barrier`` serve the gateways' writes and reads. ``messages``, ``inbox`` and
``peer_state`` carry and store what cores exchange outside Raft. The subpackages cover formation
(``bootstrap``), membership changes, health and status, recovery, and the scheduling of background
jobs. ``sos.node.core.wiring`` connects the components, and pyproject.toml has their import order.
"""
