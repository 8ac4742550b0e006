"""What a membership change needs while the replica count is a number. Pure.

No member holds every blob then, so a removal is judged by the holder sets that include the member.
See docs/internals/membership.md, "Removal with a replica count".
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence, Set
from typing import NamedTuple

from sos.base.values import value
from sos.catalog.schema.holder_sets import HolderSet
from sos.catalog.schema.model import NodeId
from sos.cluster.health.capacity_types import MoveProgress


@value()
class Replication:
    """The leader's view of placement, for a numeric replica count."""

    replicas: int
    # Returns the holder sets that include a node, or None while the index is being built.
    sets_of: Callable[[NodeId], Sequence[HolderSet] | None]
    out: frozenset[NodeId] = frozenset()
    room_bytes: Mapping[NodeId, int]  # For each member that has reported its space.
    is_rebalancing: bool = False  # The pass for the current members has not ended.
    progress: MoveProgress | None = None


class Restoration(NamedTuple):
    """The blobs of a leaving member that still depend on it.

    ``short`` can be restored from a connected member, and ``stranded`` cannot.
    """

    short: int
    stranded: int


def restoration(
    sets: Sequence[HolderSet],
    *,
    replicas: int,
    counted: Set[NodeId],
    compared: Set[NodeId],
    connected: Set[NodeId],
) -> Restoration:
    """Count the blobs in ``sets`` that are not yet safe without the leaving member.

    ``counted`` are the remaining members that are not out. A blob is safe once ``replicas`` of them
    hold it, or all of them if they are fewer. In any case, a write quorum of its holders must be
    among the ``compared`` members, whose listed replicas are known to exist.
    """
    wanted, quorum = min(replicas, len(counted)), replicas // 2 + 1
    verified = counted & compared
    short = stranded = 0
    for each in sets:
        if not each.count_on(connected):
            stranded += each.blob_count
        elif each.count_on(counted) < wanted or each.count_on(verified) < quorum:
            short += each.blob_count
    return Restoration(short, stranded)


class RoomEstimate(NamedTuple):
    """The bytes that a removal copies, and how many of them fit nowhere."""

    needed_bytes: int
    lacking_bytes: int


def estimate_room(
    sets: Sequence[HolderSet],
    *,
    replicas: int,
    counted: Set[NodeId],
    room_bytes: Mapping[NodeId, int],
) -> RoomEstimate:
    """Place the missing replicas of ``sets`` on the members in ``room_bytes``.

    The sum of the free space is not enough, because a member can hold a blob only once. The sets
    with the least choice go first, and each spreads in proportion to the remaining room.
    """
    left = dict(room_bytes)
    needed_bytes = lacking_bytes = 0

    def choice_bytes(holder_set: HolderSet) -> int:
        return sum(room for node, room in room_bytes.items() if node not in holder_set.holders)

    for each in sorted(sets, key=choice_bytes):
        takers = sorted((node for node in left if node not in each.holders), key=left.__getitem__)
        missing = min(max(replicas - each.count_on(counted), 0), len(takers))
        rest_bytes = missing * each.size_bytes
        needed_bytes += rest_bytes
        takers_bytes = sum(left[node] for node in takers)
        for node in reversed(takers):
            share_bytes = -(-rest_bytes * left[node] // max(takers_bytes, 1))
            taken_bytes = min(share_bytes, each.size_bytes, left[node])
            takers_bytes -= left[node]
            left[node] -= taken_bytes
            rest_bytes -= taken_bytes
        lacking_bytes += rest_bytes
    return RoomEstimate(needed_bytes, lacking_bytes)
