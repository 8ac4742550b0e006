"""Collects the facts of ``replication`` from the leader's catalog and its peers' reports."""

from __future__ import annotations

from collections.abc import Callable, Sequence, Set
from typing import Final

from sos.base.clock import Clock
from sos.base.node_id import name_of
from sos.catalog.rules.placement import placement_policy
from sos.catalog.schema.holder_sets import HolderSet
from sos.catalog.schema.model import NodeId
from sos.catalog.store.rebalancing import current_pass
from sos.catalog.store.views import View
from sos.cluster.health.capacity_types import MoveProgress
from sos.cluster.membership.replication import Replication
from sos.cluster.peer_state import PeerState
from sos.cluster.schedulers.resync import MemberView

_CACHE_FACTOR: Final = 10  # Holder sets are cached for this multiple of the time to read them.


class ReplicationReader:
    """Reads the holder sets only when a removal asks for them, because that blocks the core."""

    def __init__(
        self,
        *,
        clock: Clock,
        open_view: Callable[[], View],
        peers: PeerState,
        progress: Callable[[], MoveProgress | None],
    ) -> None:
        self._clock = clock
        self._open_view = open_view
        self._peers = peers
        self._progress = progress
        self._sets: list[HolderSet] = []
        self._cached_for: object = None
        self._cached_until_s = 0.0

    def read(self, members: Sequence[MemberView], compared: Set[NodeId]) -> Replication | None:
        """Return the current facts, or None under full replication."""
        with self._open_view() as view:
            policy = placement_policy(view)
            if policy.replicas is None:
                return None
            is_rebalancing = current_pass(view).after is not None
        entries = {one.node: policy.node(name_of(one.node)) for one in members}
        listed = [one for one in members if one.is_listed and one.is_connected]
        # Recording a new member's capacity starts another pass.
        is_rebalancing |= any(entries[one.node] not in policy.nodes for one in listed)
        return Replication(
            replicas=policy.replicas,
            sets_of=lambda node: self._sets_of(node, compared),
            out=frozenset(node for node, entry in entries.items() if entry.is_out),
            room_bytes={
                one.node: 0 if one.is_disk_low else report.room_bytes
                for one in listed
                if (report := self._peers.storage(one.node)) is not None
            },
            is_rebalancing=is_rebalancing,
            progress=self._progress(),
        )

    def _sets_of(self, node: NodeId, compared: Set[NodeId]) -> list[HolderSet] | None:
        began_s = self._clock.monotonic()
        with self._open_view() as view:
            if not view.has_holder_index():
                return None
            # A comparison that has just ended may have reported lost replicas.
            subject = (node, compared, view.member_list().index)
            if subject != self._cached_for or began_s >= self._cached_until_s:
                self._sets = [each for each in view.holder_sets() if node in each.holders]
                now_s = self._clock.monotonic()
                self._cached_for = subject
                self._cached_until_s = now_s + _CACHE_FACTOR * (now_s - began_s)
        return self._sets
