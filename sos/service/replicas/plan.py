"""Decides which members gain a replica or a fragment of a blob, and which lose one. Pure.

Members with the same catalog and conditions reach the same decisions, so each can find its own
share of a range. A disagreement costs at most a surplus replica, because apply checks every drop.

If a blob has more than R reachable holders, the R best-ranked ones keep their replicas. Each other
holder has those R replicas verified, and then drops its own. A replica on an unreachable member
never justifies a drop.
"""

from collections.abc import Sequence
from functools import cached_property, partial

from msgspec import Struct

from sos.base.checksum import crc32
from sos.catalog.placement import Placement, placement_group
from sos.catalog.redundancy import Holders, Redundancy
from sos.catalog.rules.replicas.placement import placement_policy
from sos.catalog.rules.view import CatalogView
from sos.catalog.schema.model import BlobId, BlobRecord, Member, NodeId
from sos.catalog.schema.replicas.placement import PlacementPolicy
from sos.shared.redundancy import Scheme


class Conditions(Struct, frozen=True):
    """What a plan depends on besides the catalog, as the leader sees it. Sent to peers."""

    reachable: tuple[NodeId, ...] = ()
    # The members without room for new blobs. The next member in a blob's ranking substitutes for
    # each.
    full: tuple[NodeId, ...] = ()
    learners: tuple[NodeId, ...] = ()
    is_space_short: bool = False  # If true, blobs are encoded whatever their age.
    # The ``full`` members whose disk reserve still has room for a repair, and those whose reserve
    # has room for a file that replaces a larger one (``Purpose.EXCHANGE``).
    may_repair: tuple[NodeId, ...] = ()
    may_exchange: tuple[NodeId, ...] = ()


class Trim(Struct, frozen=True):
    """The replicas of ``dropped`` can go once those of ``kept`` are verified."""

    kept: tuple[NodeId, ...]
    dropped: tuple[NodeId, ...]


class Encode(Struct, frozen=True):
    """Write one fragment of ``scheme`` to each target."""

    targets: Sequence[NodeId]
    scheme: Scheme


class Replace(Struct, frozen=True):
    """Write the fragments with these ``numbers`` anew, one to each target."""

    targets: Sequence[NodeId]
    numbers: Sequence[int]
    # The ``numbers`` that can be copied from their holders. The others are decoded.
    copied: Sequence[int]


class Replicate(Struct, frozen=True):
    """Write the whole blob to each target, in place of its fragments."""

    targets: Sequence[NodeId]


Change = Encode | Replace | Replicate


def freed_by(record: BlobRecord, scheme: Scheme) -> Sequence[NodeId]:
    """Return the holders whose file is at least as large as a fragment of ``scheme``."""
    return record.nodes if record.scheme is None or record.scheme.data <= scheme.data else ()


def _rotated(blob: BlobId, targets: list[NodeId]) -> list[NodeId]:
    """Rotate ``targets`` by the blob's id, to spread the data fragments evenly.

    Healthy reads use only data fragments, so this also spreads the read load.
    """
    first = crc32(blob) % len(targets)
    return targets[first:] + targets[:first]


class Planner:
    """The decisions for one policy and one state of the members.

    A method that takes the holders of fragments must be called on ``for_scheme(scheme)``. A method
    that takes a record selects that planner itself.
    """

    def __init__(
        self,
        policy: PlacementPolicy,
        members: Sequence[Member],
        conditions: Conditions,
        scheme: Scheme | None = None,
    ) -> None:
        self._policy = policy
        self._members = members
        self._conditions = conditions
        self._scheme = scheme
        self._by_scheme: dict[Scheme | None, Planner] = {}
        self._rebuilders: dict[tuple[Holders, int], NodeId | None] = {}
        self.redundancy = redundancy = Redundancy(
            policy, members, reachable=conditions.reachable, full=conditions.full, scheme=scheme
        )
        placement = Placement(policy, members)
        self.rank = placement.rank if scheme is None else placement.rank_fragments
        self._learners = frozenset(conditions.learners)
        self._refusing = redundancy.members - redundancy.accepting
        self._may_repair = redundancy.usable.intersection(conditions.may_repair)
        self._may_exchange = redundancy.usable.intersection(conditions.may_exchange)
        # The members that are unreachable but not out yet. Rebalancing waits for them.
        self.awaited = redundancy.of(policy.erasure).counted - redundancy.reachable

    @classmethod
    def of(cls, conditions: Conditions, view: CatalogView) -> Planner:
        return cls(placement_policy(view), view.members(), conditions)

    def for_scheme(self, scheme: Scheme | None) -> Planner:
        """Return the planner for the blobs with this scheme, or with None for replicated ones."""
        if scheme != self._scheme and scheme not in self._by_scheme:
            self._by_scheme[scheme] = Planner(self._policy, self._members, self._conditions, scheme)
        return self._by_scheme.get(scheme, self)

    def is_lost(self, holders: Holders) -> bool:
        """Return whether only a rebuild from quarantined files can bring the blob back."""
        return self.redundancy.is_lost(holders) and self._learners.isdisjoint(holders)

    def shortfall(self, holders: Holders) -> int:
        """Return how many replicas to add.

        A blob with enough replicas in too few zones has a shortfall too. The added replica then
        makes one of the others surplus.
        """
        redundancy = self.redundancy
        return max(redundancy.missing_replicas(holders), redundancy.missing_zones(holders))

    def obstacle(self, holders: Holders) -> str | None:
        """Return why no replica can be added for these holders, or None if it can be tried."""
        redundancy = self.redundancy
        if self._scheme and self.is_lost(holders):
            return None  # The blob is rebuilt as whole replicas, which need no further member.
        files, few = ("fragments", "too few holders") if self._scheme else ("replicas", "no holder")
        if not redundancy.is_readable(holders) and not redundancy.is_lost(holders):
            return f"{few} of some blobs can be reached"
        if redundancy.usable.issubset(holders):
            return f"fewer than {redundancy.wanted} members can take {files}"
        if self._repair_destinations(holders).issubset(holders):
            return f"no member has room for the missing {files}"
        return None

    def _repair_destinations(self, holders: Holders) -> frozenset[NodeId]:
        """Return the members with room for a repair. Reserves count only if those are too few."""
        accepting = self.redundancy.accepting
        if len(accepting.difference(holders)) >= self.redundancy.missing_replicas(holders):
            return accepting
        return accepting | self._may_repair

    def candidates(self, holders: Holders) -> frozenset[NodeId]:
        """Return the nodes that may have to gain or lose some of the blobs with these holders."""
        redundancy = self.redundancy
        if redundancy.is_full_replication:
            # Full replication has no substitutes, so even a full member tries to pull the blob.
            # That member may already have an unlisted file.
            return (redundancy.staying | self._learners).difference(holders)
        if self._scheme and self.is_lost(holders):
            return redundancy.accepting
        if self.shortfall(holders) and not self.obstacle(holders):
            return self._repair_destinations(holders).difference(holders)
        if redundancy.has_surplus(holders):
            return redundancy.usable.intersection(holders)
        return frozenset()

    def repair_targets(self, blob: BlobId, holders: Holders) -> Holders:
        """Return the nodes that should pull ``blob`` to make up its shortfall."""
        if self.redundancy.is_full_replication:
            return self.candidates(holders)
        # Every member would rebuild a lost blob from the same files, so one try is enough.
        count = 1 if self.is_lost(holders) else self.shortfall(holders)
        counted = self.redundancy.counted.intersection(holders)
        refusing = self.redundancy.members - self._repair_destinations(holders)
        ranked = self.rank(blob, avoid=refusing, holders=counted)
        return [node for node in ranked[:count] if node not in refusing]

    def lacking(self, blob: BlobId, holders: Holders) -> list[NodeId]:
        """Return the members that should hold the replicas or fragments that a blob is missing.

        Unlike ``repair_targets``, this ignores whether the sources are reachable and the targets
        have room. The result is empty for a lost blob.
        """
        redundancy = self.redundancy
        held = redundancy.members.intersection(holders)
        if len(held) >= redundancy.wanted or redundancy.is_lost(holders):
            return []
        return self.rank(blob, holders=held)[: redundancy.wanted - len(held)]

    def move_targets(self, blob: BlobId, holders: Holders) -> list[NodeId]:
        """Return the targets of ``blob`` that lack it. The next member replaces a full one."""
        if self.redundancy.is_full_replication or not self.redundancy.is_readable(holders):
            return []
        return [node for node in self.targets(blob, holders) if node not in holders]

    def targets(self, blob: BlobId, holders: Holders = ()) -> list[NodeId]:
        """Return the best members for ``blob`` among its holders and those that can take it."""
        avoid = self._refusing.difference(holders)
        ranked = self.rank(blob, avoid=avoid)[: self.redundancy.wanted]
        return [node for node in ranked if node not in avoid]

    def is_misplaced(self, record: BlobRecord) -> bool:
        """Return whether a blob has enough replicas or fragments, but not all on its targets."""
        if self.redundancy.of(record.scheme).missing_replicas(record.nodes):
            return False
        if record.scheme:
            return self.fragment_move(record) is not None
        return bool(self.move_targets(record.blob, record.holders))

    def trim(self, blob: BlobId, holders: Holders) -> Trim:
        """Split the usable holders into the best-ranked R, which are kept, and the surplus."""
        redundancy = self.redundancy
        usable = redundancy.usable.intersection(holders)
        if not redundancy.has_surplus(holders):
            return Trim(tuple(sorted(usable)), ())
        ranked = self.rank(blob, avoid=redundancy.members - usable)[: len(usable)]
        return Trim(tuple(ranked[: redundancy.wanted]), tuple(ranked[redundancy.wanted :]))

    # --- erasure coding ---------------------------------------------------------------------------
    def fragment_repair(self, record: BlobRecord) -> Change | None:
        """Return the change that makes up the shortfall of an encoded blob."""
        coded = self.for_scheme(record.scheme)
        blob = record.blob
        nodes = record.nodes
        if coded.is_lost(nodes):
            targets = self.for_scheme(None).targets(blob)
            return Replicate(targets) if targets else None
        # Rank the present holders. If a fragment has to move to another zone, it is taken from the
        # end of this ranking, which is in the zone with the most fragments.
        counted = coded.redundancy.counted.intersection(nodes)
        kept = coded.rank(blob, avoid=coded.redundancy.members - counted)[: len(counted)]
        return self._replacement(record, [*coded.repair_targets(blob, nodes)], kept)

    def may_rebuild(self, node: NodeId, blob: BlobId, holders: tuple[NodeId, ...]) -> bool:
        """Return whether ``node`` can be the first target of the blob's ``fragment_repair``.

        This is a quick filter that needs no row. It returns True for every node if the first target
        cannot be determined from the holders alone.
        """
        key = holders, placement_group(blob)
        if key not in self._rebuilders:
            targets = () if self.is_lost(holders) else self.repair_targets(blob, holders)
            self._rebuilders[key] = next(iter(targets), None)
        return self._rebuilders[key] in (node, None)

    def fragment_move(self, record: BlobRecord) -> Change | None:
        """Return the change that brings fragments of the cluster's scheme to their targets.

        A change that repair makes anyway is left to it, because both run at the same time.
        """
        if record.scheme != self._policy.erasure:
            return None
        coded = self.for_scheme(record.scheme)
        blob = record.blob
        nodes = record.nodes
        targets = coded.move_targets(blob, nodes)
        if coded.shortfall(nodes) and set(targets) == set(coded.repair_targets(blob, nodes)):
            return None
        return self._replacement(record, targets, coded.targets(blob, nodes))

    def _replacement(
        self, record: BlobRecord, targets: list[NodeId], kept: list[NodeId]
    ) -> Replace | None:
        """Choose one fragment to replace for each of ``targets``.

        Fragments whose holders are not in ``kept`` go first: those on former members, then those on
        unreachable members, then the others. Fragments on ``kept`` follow, from its end.
        """
        holders = [fragment.holder for fragment in record.fragments]
        reachable = self.redundancy.reachable

        def replacement_order(number: int) -> tuple[int, bool, bool]:
            node = holders[number]
            rank = kept.index(node) if node in kept else len(kept)
            return -rank, node in reachable, node in self.redundancy.members

        numbers = sorted(range(len(holders)), key=replacement_order)[: len(targets)]
        copied = [number for number in numbers if holders[number] in reachable]
        return Replace(targets, numbers, copied) if targets else None

    def conversion_obstacle(self) -> str | None:
        """Return why no blob can be given the cluster's scheme now, or None."""
        scheme = self._policy.erasure
        blob = BlobId(b"")  # Every blob gives the same answer.
        targets = self.for_scheme(scheme).targets(blob, self._may_exchange if scheme else ())
        return self._obstacle_of(targets)

    def _obstacle_of(self, targets: Sequence[NodeId]) -> str | None:
        """Return why ``targets`` are not enough for a conversion, or None."""
        scheme = self._policy.erasure
        blob = BlobId(b"")
        planner = self.for_scheme(scheme)
        redundancy = planner.redundancy
        if scheme is None:
            needed = max(min(redundancy.wanted, len(redundancy.usable)), redundancy.write_quorum)
        else:
            needed = scheme.total
        if len(targets) < needed:
            return f"fewer than {needed} members are reachable and have room"
        survived = Redundancy(self._policy, self._members, scheme=scheme).zone_failures_survived
        if scheme and survived(targets) < survived(planner.rank(blob)[:needed]):
            return "the members that are reachable and have room are in too few zones"
        return None

    def conversion(self, record: BlobRecord) -> Change | None:
        """Return the change that gives a blob the cluster's scheme, if needed and possible."""
        scheme = self._policy.erasure
        # An exemption only prevents the first encoding. An encoded blob follows the scheme.
        stays_replicated = record.scheme is None and record.is_exempt
        is_due = record.scheme != scheme and not stays_replicated
        if not is_due or not (targets := self._conversion_targets(record)):
            return None
        targets = _rotated(record.blob, targets)
        return Replicate(targets) if scheme is None else Encode(targets, scheme)

    def arrival_targets(self, blob: BlobId) -> list[NodeId]:
        """Return the member for each fragment of an upload, or none if it cannot be encoded."""
        if not self._can_convert:
            return []
        return _rotated(blob, self.for_scheme(self._policy.erasure).targets(blob))

    @cached_property
    def _can_convert(self) -> bool:
        return self.conversion_obstacle() is None

    def _conversion_targets(self, record: BlobRecord) -> list[NodeId]:
        """Return the targets for a conversion, or an empty list if there are too few.

        If too few members have room, full members take fragments into their disk reserves. As few
        reserves as possible are used, because a needless fragment there can take the only space for
        a fragment of another blob. Members that then unlink a larger file of this blob are
        preferred, because they gain space.
        """
        scheme = self._policy.erasure
        choose = partial(self.for_scheme(scheme).targets, record.blob)
        if not self._obstacle_of(targets := choose(())):
            return targets
        if scheme is None:
            return []
        gaining = self._may_exchange.intersection(freed_by(record, scheme))
        if self._obstacle_of(targets := choose(gaining | self._may_repair)):
            return []
        # Give up each reserve that the blob can do without, beginning with the least preferred.
        preferred = dict.fromkeys([*choose(gaining), *targets])
        reserves = set(preferred)
        for node in reversed(preferred):
            if not self._obstacle_of(choose(reserves - {node})):
                reserves.remove(node)
        return choose(reserves)

    def converter(self, record: BlobRecord, *, attempt: int) -> NodeId | None:
        """Return the holder that converts a blob, or None if the blob cannot be read.

        Each ``attempt`` chooses the next holder, so that one failing member cannot block the blob.
        """
        if not self.redundancy.of(record.scheme).is_readable(record.nodes):
            return None
        holders = sorted(self.redundancy.reachable.intersection(record.nodes))
        return holders[(crc32(record.blob) + attempt) % len(holders)]
