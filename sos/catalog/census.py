"""Counts the blobs in each state of redundancy, from their holder sets. Pure.

Status and the removal of a member both rely on this one count. See
docs/internals/blob-lifecycle.md, "The census".
"""

from collections.abc import Iterable, Mapping, Sequence
from typing import NamedTuple

from msgspec import Struct

from sos.base.names.node_id import name_of
from sos.catalog.redundancy import Redundancy
from sos.catalog.schema.model import NodeId
from sos.catalog.schema.replicas.holder_sets import HolderSet
from sos.catalog.schema.replicas.placement import NodePlacement, PlacementPolicy
from sos.shared.redundancy import Scheme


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
        """Return the redundancy rules for this scope.

        ``only_compared`` treats a member as unreachable until its inventory has been compared with
        the catalog. ``without`` leaves out a member, as if it were already removed.
        """
        members = [member for member in self.members if member.node != without]
        nodes = (NodePlacement(name=name_of(m.node), zone=m.zone, is_out=m.is_out) for m in members)
        reachable = [member for member in members if member.is_reachable]
        return Redundancy(
            PlacementPolicy(replicas=self.replicas, nodes=tuple(nodes)),
            members,
            reachable=[
                member.node for member in reachable if member.is_compared or not only_compared
            ],
            full=[member.node for member in members if member.is_full],
        )


class Departure(NamedTuple):
    """The blobs that still depend on a leaving member.

    ``short`` counts the readable blobs that need more replicas before the member can be removed.
    ``stranded`` counts the member's blobs that are unreadable now, and so cannot be repaired.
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
    raw_bytes: int = 0  # The size of the fragments that members hold.
    to_convert: int = 0  # The blobs in another scheme than the cluster's.
    fragments_max: int = 0  # The most fragments that the scheme of any readable blob has.


class Census(Struct, kw_only=True):
    """The number of blobs in each state of redundancy. None means that a figure is unknown.

    A figure is unknown before the first count. It is also unknown if it looks healthy only because
    of members whose inventory has not been compared, since those may lack listed replicas.
    """

    under_replicated: int | None = None
    at_risk: int | None = None
    unreachable: int | None = None
    short_of_zones: int | None = None  # Among the blobs that have all their replicas.
    surplus: int | None = None
    lost: int | None = None
    encoded: EncodedBlobs | None = None
    # The replicas and zones of the least replicated blob or, in an empty store, of the next upload.
    # An encoded blob counts as the number of replicas that would survive as many failures.
    fewest_replicas: int | None = None
    fewest_zones: int | None = None
    held: dict[NodeId, int] = {}  # The unreachable blobs on each unreachable member, if known.
    stored: dict[NodeId, tuple[int, int]] = {}  # The number and the size of each node's replicas.
    departures: dict[NodeId, Departure] = {}  # For each leaving member.
    room: dict[NodeId, RoomEstimate] = {}  # For the member whose removal is requested.


class _Risk:
    """The figures that a census counts twice: for all reachable members, and for compared ones."""

    def __init__(self, redundancy: Redundancy) -> None:
        self._redundancy = redundancy
        self.under_replicated = self.at_risk = self.unreachable = 0
        self.failures: set[int] = set()
        self.zone_failures: set[int] = set()

    def add(self, holder_set: HolderSet) -> None:
        redundancy = self._redundancy.of(holder_set.scheme)
        holders = holder_set.holders
        if redundancy.is_under_replicated(holders):
            self.under_replicated += holder_set.blob_count
        if redundancy.is_at_risk(holders):
            self.at_risk += holder_set.blob_count
        if not redundancy.is_readable(holders):
            self.unreachable += holder_set.blob_count
        self.failures.add(redundancy.failures_survived(holders))
        self.zone_failures.add(redundancy.zone_failures_survived(holders))


class Tally:
    """Accumulates a census. Holder sets can be added in batches, so that the caller can yield."""

    def __init__(self, scope: Scope) -> None:
        self._redundancy = redundancy = scope.redundancy()
        self._erasure = scope.erasure
        self._encoded = EncodedBlobs()
        self._listed = _Risk(redundancy)
        self._compared = _Risk(scope.redundancy(only_compared=True))
        self._short_of_zones = self._surplus = self._lost = 0
        self._held = dict.fromkeys(sorted(redundancy.members - redundancy.reachable), 0)
        self._stored = {member.node: (0, 0) for member in scope.members}
        self._departures = {member.node: Departure() for member in scope.members if member.leaving}
        self._remaining = {
            node: scope.redundancy(only_compared=True, without=node) for node in self._departures
        }

    def add(self, sets: Iterable[HolderSet]) -> Tally:
        for holder_set in sets:
            redundancy = self._redundancy.of(holder_set.scheme)
            holders = holder_set.holders
            blobs = holder_set.blob_count
            self._listed.add(holder_set)
            self._compared.add(holder_set)
            if redundancy.missing_zones(holders) and not redundancy.is_under_replicated(holders):
                self._short_of_zones += blobs
            if redundancy.has_surplus(holders):
                self._surplus += blobs
            if is_lost := redundancy.is_lost(holders):
                self._lost += blobs
            if holder_set.scheme is not None:
                self._add_encoded(holder_set, redundancy)
            for node in holders:
                count, size_bytes = self._stored.get(node, (0, 0))
                self._stored[node] = count + blobs, size_bytes + holder_set.node_bytes
                if node in self._held and not (is_lost or redundancy.is_readable(holders)):
                    self._held[node] += blobs
            for node in self._departures:
                self._add_departure(node, holder_set)
        return self

    def _add_encoded(self, holder_set: HolderSet, redundancy: Redundancy) -> None:
        encoded = self._encoded
        encoded.blob_count += holder_set.blob_count
        encoded.size_bytes += holder_set.size_bytes
        encoded.raw_bytes += holder_set.node_bytes * len(
            redundancy.members.intersection(holder_set.holders)
        )
        if holder_set.scheme != self._erasure:
            encoded.to_convert += holder_set.blob_count
        if redundancy.is_readable(holder_set.holders):
            encoded.fragments_max = max(encoded.fragments_max, redundancy.wanted)

    def _add_departure(self, node: NodeId, holder_set: HolderSet) -> None:
        short, stranded = self._departures[node]
        remaining = self._remaining[node].of(holder_set.scheme)
        is_holder = node in holder_set.holders
        redundancy = self._redundancy.of(holder_set.scheme)
        if redundancy.is_lost(holder_set.holders) and node not in redundancy.reachable:
            # Lost blobs do not block the removal of an unreachable member here. The removal counts
            # them itself if they may be on that member's disks (``_blobs_on_broken_disk``).
            return
        if not redundancy.is_readable(holder_set.holders):
            stranded += holder_set.blob_count if is_holder else 0
        # Under full replication, a removal changes the write quorum of every blob, so even a blob
        # that the leaving member does not hold can block it.
        elif is_holder or remaining.is_full_replication:
            short += 0 if remaining.allows_removal(holder_set.holders) else holder_set.blob_count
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
        """Return the fewest failures that make some blob unreadable, or None if that is unproven.

        ``listed`` and ``compared`` are the numbers of failures that the holder sets survive,
        counting all reachable members or only the compared ones. ``possible`` is that number for a
        blob on every usable member.
        """
        if not listed:
            listed = compared = {min(possible, self._redundancy.wanted - self._redundancy.needed)}
        if self._erasure is not None:  # A blob can be encoded at any moment.
            listed = listed | {self._erasure.parity}
            compared = compared | {self._erasure.parity}
        return max(min(listed) + 1, 0) if min(listed) == min(compared) else None


def _if_proven(listed: int, compared: int) -> int | None:
    """Return the count ``listed``, or None if it is zero only because of uncompared members."""
    return listed if listed or not compared else None


def census_from_counters(scope: Scope, blobs: int, missing: Mapping[NodeId, int]) -> Census | None:
    """Derive the census from each member's number of ``missing`` replicas, or return None.

    Under full replication, those numbers determine the holder sets as long as at most one reachable
    member lacks replicas. This avoids scanning every blob that a wiped member lacks. The result's
    ``stored`` is meaningless.
    """
    reachable = tuple(member.node for member in scope.members if member.is_reachable)
    complete = tuple(node for node in reachable if not missing[node])
    if scope.is_placed or len(reachable) - len(complete) > 1:
        return None
    # The result would depend on what the unreachable members hold.
    if not complete and len(scope.members) > 1:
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
    """Estimate whether the missing replicas of ``sets`` fit on the usable members.

    Comparing with the total free space is not enough, because a member can hold a blob only once.
    The estimate first places the sets whose possible targets have the least free space. It spreads
    each set over its targets in proportion to their remaining space.
    """
    free_bytes = {node: room for node, room in room_bytes.items() if node in remaining.usable}
    needed_bytes = lacking_bytes = 0

    def target_room_bytes(holder_set: HolderSet) -> int:
        return sum(room for node, room in free_bytes.items() if node not in holder_set.holders)

    for holder_set in sorted(sets, key=target_room_bytes):
        targets = sorted(
            (node for node in free_bytes if node not in holder_set.holders),
            key=free_bytes.__getitem__,
        )
        missing = remaining.of(holder_set.scheme).missing_replicas(holder_set.holders)
        unplaced_bytes = min(missing, len(targets)) * holder_set.node_bytes
        needed_bytes += unplaced_bytes
        targets_free_bytes = sum(free_bytes[node] for node in targets)
        for node in reversed(targets):
            share_bytes = -(-unplaced_bytes * free_bytes[node] // max(targets_free_bytes, 1))
            taken_bytes = min(share_bytes, holder_set.node_bytes, free_bytes[node])
            targets_free_bytes -= free_bytes[node]
            free_bytes[node] -= taken_bytes
            unplaced_bytes -= taken_bytes
        lacking_bytes += unplaced_bytes
    return RoomEstimate(needed_bytes, lacking_bytes)
