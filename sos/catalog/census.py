"""Sums up the redundancy of all blobs from their holder sets. Pure.

Status and the removal of a member both rely on this one count. See
docs/internals/blob-lifecycle.md, "The census".
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from typing import NamedTuple

from msgspec import Struct

from sos.base.names.node_id import name_of
from sos.catalog.redundancy import Redundancy
from sos.catalog.schema.model import NodeId, Scheme
from sos.catalog.schema.replicas.holder_sets import HolderSet
from sos.catalog.schema.replicas.placement import NodePlacement, PlacementPolicy


class CensusMember(Struct, frozen=True, kw_only=True):
    """A member, as the leader sees it."""

    node: NodeId
    zone: str = ""
    leaving: bool = False
    is_out: bool = False
    is_full: bool = False
    is_reachable: bool = True
    # Until its inventory is compared, a member may lack replicas that the catalog lists.
    is_compared: bool = True


class Scope(Struct, frozen=True):
    """What a census depends on besides the blobs. A change invalidates the census."""

    replicas: int | None
    members: tuple[CensusMember, ...]
    erasure: Scheme | None = None
    may_have_fragments: bool = False

    @property
    def is_placed(self) -> bool:
        """Whether some blobs may belong on only some members."""
        return self.replicas is not None or self.may_have_fragments

    def redundancy(
        self, *, only_compared: bool = False, without: NodeId | None = None
    ) -> Redundancy:
        members = [one for one in self.members if one.node != without]
        nodes = (NodePlacement(name=name_of(m.node), zone=m.zone, is_out=m.is_out) for m in members)
        reachable = [one for one in members if one.is_reachable]
        return Redundancy(
            PlacementPolicy(replicas=self.replicas, nodes=tuple(nodes)),
            members,
            reachable=[one.node for one in reachable if one.is_compared or not only_compared],
            full=[one.node for one in members if one.is_full],
        )


class Departure(NamedTuple):
    """The blobs that still depend on a leaving member.

    ``short`` can be restored from a reachable member, and ``stranded`` cannot.
    """

    short: int = 0
    stranded: int = 0


class RoomEstimate(NamedTuple):
    """The bytes that a removal copies, and how many of them fit nowhere."""

    needed_bytes: int
    lacking_bytes: int


class EncodedBlobs(Struct, kw_only=True):
    """The totals of the erasure-coded blobs."""

    blob_count: int = 0
    size_bytes: int = 0
    raw_bytes: int = 0  # Of the fragments on members.
    to_convert: int = 0  # The blobs in another scheme than the cluster's.
    fragments_max: int = 0  # Of the widest scheme that a readable blob has.


class Census(Struct, kw_only=True):
    """Numbers of blobs. The default means that nothing is counted yet.

    A figure is also None if it is good only because of members that have not been compared.
    """

    under_replicated: int | None = None
    at_risk: int | None = None
    unreachable: int | None = None
    short_of_zones: int | None = None  # Among the blobs that have all their replicas.
    surplus: int | None = None
    lost: int | None = None
    encoded: EncodedBlobs | None = None
    # Of the least replicated blob or, without blobs, of the next one. An encoded blob counts as the
    # number of replicas that survives as many failures.
    fewest_replicas: int | None = None
    fewest_zones: int | None = None
    held: dict[NodeId, int] = {}  # The unreachable blobs on each unreachable member, if known.
    stored: dict[NodeId, tuple[int, int]] = {}  # The number and the size of each node's replicas.
    departures: dict[NodeId, Departure] = {}  # For each leaving member.
    room: dict[NodeId, RoomEstimate] = {}  # For the member whose removal is requested.


class _Risk:
    """The figures that are counted twice: on the reachable members, and on the compared ones."""

    def __init__(self, redundancy: Redundancy) -> None:
        self._redundancy = redundancy
        self.under_replicated = self.at_risk = self.unreachable = 0
        self.failures: set[int] = set()
        self.zone_failures: set[int] = set()

    def add(self, one: HolderSet) -> None:
        redundancy = self._redundancy.of(one.scheme)
        holders = one.holders
        if redundancy.is_under_replicated(holders):
            self.under_replicated += one.blob_count
        if redundancy.is_at_risk(holders):
            self.at_risk += one.blob_count
        if not redundancy.is_readable(holders):
            self.unreachable += one.blob_count
        self.failures.add(redundancy.failures_survived(holders))
        self.zone_failures.add(redundancy.zone_failures_survived(holders))


class Tally:
    """Takes a census. The sets can be added in several calls, so that the caller can pause."""

    def __init__(self, scope: Scope) -> None:
        self._redundancy = redundancy = scope.redundancy()
        self._erasure = scope.erasure
        self._encoded = EncodedBlobs()
        self._listed = _Risk(redundancy)
        self._compared = _Risk(scope.redundancy(only_compared=True))
        self._short_of_zones = self._surplus = self._lost = 0
        self._held = dict.fromkeys(sorted(redundancy.members - redundancy.reachable), 0)
        self._stored = {one.node: (0, 0) for one in scope.members}
        self._departures = {one.node: Departure() for one in scope.members if one.leaving}
        self._remaining = {
            node: scope.redundancy(only_compared=True, without=node) for node in self._departures
        }

    def add(self, sets: Iterable[HolderSet]) -> Tally:
        for one in sets:
            redundancy = self._redundancy.of(one.scheme)
            holders = one.holders
            blobs = one.blob_count
            self._listed.add(one)
            self._compared.add(one)
            if redundancy.missing_zones(holders) and not redundancy.is_under_replicated(holders):
                self._short_of_zones += blobs
            if redundancy.has_surplus(holders):
                self._surplus += blobs
            if is_lost := redundancy.is_lost(holders):
                self._lost += blobs
            if one.scheme is not None:
                self._add_encoded(one, redundancy)
            for node in holders:
                count, size_bytes = self._stored.get(node, (0, 0))
                self._stored[node] = count + blobs, size_bytes + one.node_bytes
                if node in self._held and not (is_lost or redundancy.is_readable(holders)):
                    self._held[node] += blobs
            for node in self._departures:
                self._add_departure(node, one)
        return self

    def _add_encoded(self, one: HolderSet, redundancy: Redundancy) -> None:
        encoded = self._encoded
        encoded.blob_count += one.blob_count
        encoded.size_bytes += one.size_bytes
        encoded.raw_bytes += one.node_bytes * len(redundancy.members.intersection(one.holders))
        if one.scheme != self._erasure:
            encoded.to_convert += one.blob_count
        if redundancy.is_readable(one.holders):
            encoded.fragments_max = max(encoded.fragments_max, redundancy.wanted)

    def _add_departure(self, node: NodeId, one: HolderSet) -> None:
        short, stranded = self._departures[node]
        remaining = self._remaining[node].of(one.scheme)
        is_holder = node in one.holders
        redundancy = self._redundancy.of(one.scheme)
        if redundancy.is_lost(one.holders) and node not in redundancy.reachable:
            return  # The removal of an unreachable member asks for consent to all lost blobs.
        if not redundancy.is_readable(one.holders):
            stranded += one.blob_count if is_holder else 0
        # Under full replication, a change of members changes the write quorum of every blob.
        elif is_holder or remaining.is_full_replication:
            short += 0 if remaining.allows_removal(one.holders) else one.blob_count
        self._departures[node] = Departure(short, stranded)

    def census(self) -> Census:
        redundancy = self._redundancy
        listed = self._listed
        compared = self._compared
        unreachable = _if_proven(listed.unreachable, compared.unreachable)
        return Census(
            under_replicated=_if_proven(listed.under_replicated, compared.under_replicated),
            at_risk=_if_proven(listed.at_risk, compared.at_risk),
            unreachable=unreachable,
            short_of_zones=self._short_of_zones,
            surplus=self._surplus,
            lost=self._lost,
            encoded=self._encoded,
            fewest_replicas=self._fewest(
                listed.failures, compared.failures, redundancy.failures_survived(redundancy.usable)
            ),
            fewest_zones=self._fewest(
                listed.zone_failures,
                compared.zone_failures,
                redundancy.zone_failures_survived(redundancy.usable),
            ),
            held={} if unreachable is None else self._held,
            stored=self._stored,
            departures=self._departures,
        )

    def _fewest(self, listed: set[int], compared: set[int], possible: int) -> int | None:
        """Return the fewest failures that make a blob unreadable, given those that it survives."""
        if not listed:
            listed = compared = {min(possible, self._redundancy.wanted - self._redundancy.needed)}
        if self._erasure is not None:  # A blob can be encoded at any moment.
            listed = listed | {self._erasure.parity}
            compared = compared | {self._erasure.parity}
        return max(min(listed) + 1, 0) if min(listed) == min(compared) else None


def _if_proven(listed: int, compared: int) -> int | None:
    return listed if listed or not compared else None


def census_from_counters(scope: Scope, blobs: int, missing: Mapping[NodeId, int]) -> Census | None:
    """Return the census if the members' numbers of ``missing`` replicas imply the holder sets.

    They do under full replication while at most one reachable member is behind, which spares a
    scan of all that a wiped member lacks. ``stored`` is meaningless then.
    """
    reachable = tuple(one.node for one in scope.members if one.is_reachable)
    complete = tuple(node for node in reachable if not missing[node])
    if scope.is_placed or len(reachable) - len(complete) > 1:
        return None
    if not complete and len(scope.members) > 1:  # The holdings of unreachable members matter.
        return None
    behind = sum(missing[node] for node in reachable)
    sets = [
        HolderSet(holders=holders, blob_count=count, size_bytes=0)
        for holders, count in ((reachable, blobs - behind), (complete, behind))
        if count > 0
    ]
    return Tally(scope).add(sets).census()


def estimate_room(
    sets: Sequence[HolderSet], remaining: Redundancy, room_bytes: Mapping[NodeId, int]
) -> RoomEstimate:
    """Place the missing replicas of ``sets`` on the usable members.

    The sum of the free space is not enough, because a member can hold a blob only once. The sets
    with the least choice go first, and each spreads in proportion to the remaining room.
    """
    left = {node: room for node, room in room_bytes.items() if node in remaining.usable}
    needed_bytes = lacking_bytes = 0

    def choice_bytes(holder_set: HolderSet) -> int:
        return sum(room for node, room in left.items() if node not in holder_set.holders)

    for each in sorted(sets, key=choice_bytes):
        takers = sorted((node for node in left if node not in each.holders), key=left.__getitem__)
        missing = remaining.of(each.scheme).missing_replicas(each.holders)
        rest_bytes = min(missing, len(takers)) * each.node_bytes
        needed_bytes += rest_bytes
        takers_bytes = sum(left[node] for node in takers)
        for node in reversed(takers):
            share_bytes = -(-rest_bytes * left[node] // max(takers_bytes, 1))
            taken_bytes = min(share_bytes, each.node_bytes, left[node])
            takers_bytes -= left[node]
            left[node] -= taken_bytes
            rest_bytes -= taken_bytes
        lacking_bytes += rest_bytes
    return RoomEstimate(needed_bytes, lacking_bytes)
