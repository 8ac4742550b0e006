"""Decides whether a blob has enough replicas, given its holders. Pure.

Repair, drops, scrub, garbage collection, removal and status all use this module, so they agree. See
docs/internals/blob-lifecycle.md, "Enough replicas".
"""

from collections import Counter
from collections.abc import Collection, Iterable, Sequence
from itertools import accumulate

from sos.base.names.node_id import name_of
from sos.catalog.schema.model import NodeId
from sos.catalog.schema.replicas.placement import PlacementPolicy
from sos.shared.redundancy import ListedMember, Scheme, write_quorum

Holders = Collection[NodeId]


class Redundancy:
    """The redundancy rules for one policy and one state of the members. Reuse it for many blobs.

    A blob should be on ``wanted`` members, and can be read from any ``needed`` of them. Under full
    replication, ``wanted`` is the number of staying members. For an encoded blob, use
    ``of(scheme)`` and pass the holders of its fragments. Each fragment then counts as a replica.

    Each of these sets is a subset of the one before:

    - ``members``: the member list.
    - ``staying``: not leaving.
    - ``counted``: not out. These replicas count for repair, so a short outage causes none.
    - ``usable``: reachable. These replicas count for status.
    - ``accepting``: with room for another replica.
    """

    def __init__(
        self,
        policy: PlacementPolicy,
        members: Sequence[ListedMember],
        *,
        reachable: Iterable[NodeId] | None = None,
        full: Iterable[NodeId] = (),
        learners: Iterable[NodeId] = (),
        scheme: Scheme | None = None,
    ) -> None:
        """By default, every member is reachable and has room."""
        self._policy = policy
        self._listed = members
        self._full = frozenset(full)
        self._by_scheme: dict[Scheme | None, Redundancy] = {}
        self.scheme = scheme
        self.is_full_replication = policy.replicas is None and scheme is None
        entries = {NodeId(member.node): policy.node(name_of(member.node)) for member in members}
        self.members = frozenset(entries)
        self.reachable = self.members if reachable is None else self.members.intersection(reachable)
        self.staying = frozenset(NodeId(member.node) for member in members if not member.leaving)
        out = [node for node, entry in entries.items() if entry.is_out]
        self.counted = self.staying.difference(() if self.is_full_replication else out)
        self.usable = self.counted & self.reachable
        self.accepting = self.usable.difference(self._full)
        self._possible_sources = self.members.union(learners)
        if scheme is None:
            self.needed = 1
            self.wanted = policy.replicas or len(self.staying)
            self.write_quorum = write_quorum(members, policy.replicas)
        else:
            self.needed = scheme.data
            self.wanted = scheme.total
            self.write_quorum = scheme.data + 1  # With fewer, the next failure loses the blob.
        # The number of replicas at which a blob counts as restored. Under full replication, no
        # member is ever out, so requiring every member would wait forever for one that is down.
        self._enough = self.write_quorum if self.is_full_replication else self.wanted
        # A member without a zone forms its own zone, named by its node id. That name cannot
        # collide, because a node id contains "@" and a zone name does not.
        self._zones = {node: entry.zone or node for node, entry in entries.items()}
        self._accepting_zones = self._zones_of(self.accepting)

    def of(self, scheme: Scheme | None) -> Redundancy:
        """Return the rules for blobs with this scheme. None selects replicated blobs."""
        if scheme == self.scheme:
            return self
        if scheme not in self._by_scheme:
            self._by_scheme[scheme] = Redundancy(
                self._policy,
                self._listed,
                reachable=self.reachable,
                full=self._full,
                learners=self._possible_sources,
                scheme=scheme,
            )
        return self._by_scheme[scheme]

    def source_count(self, holders: Holders) -> int:
        """Return how many of the holders can be read, including leaving members."""
        return len(self.reachable.intersection(holders))

    def is_readable(self, holders: Holders) -> bool:
        return self.source_count(holders) >= self.needed

    def is_lost(self, holders: Holders) -> bool:
        """Return whether the blob is unreadable even with every member and learner reachable."""
        return len(self._possible_sources.intersection(holders)) < self.needed

    def missing_replicas(self, holders: Holders) -> int:
        """Return how many replicas repair should add."""
        return max(self.wanted - len(self.counted.intersection(holders)), 0)

    def missing_zones(self, holders: Holders) -> int:
        """Return how many more zones the blob should be in, among those that accept replicas."""
        held = self._zones_of(self.counted.intersection(holders))
        return max(min(self.wanted - len(held), len(self._accepting_zones - held)), 0)

    def is_under_replicated(self, holders: Holders) -> bool:
        """Return whether too few replicas are usable, even if only for a short outage."""
        return len(self.usable.intersection(holders)) < self.wanted

    def is_at_risk(self, holders: Holders) -> bool:
        """Return whether fewer replicas are usable than a new write would get."""
        return len(self.usable.intersection(holders)) < self.write_quorum

    def has_surplus(self, holders: Holders) -> bool:
        return len(self.usable.intersection(holders)) > self.wanted

    def is_restored(self, holders: Holders) -> bool:
        """Return whether the blob has enough replicas that a quarantined file can be deleted."""
        return len(self.counted.intersection(holders)) >= self._enough

    def allows_removal(self, holders: Holders) -> bool:
        """Return whether the blob is safe with only the replicas on ``members``.

        The caller leaves the departing node out of the member list. The blob must be restored, or
        be on every counted member, and a write quorum of its replicas must be usable.
        """
        is_placed = self.is_restored(holders) or self.counted.issubset(holders)
        return is_placed and not self.is_at_risk(holders)

    def allows_drop(self, kept: Holders) -> bool:
        """Return whether the replicas on ``kept`` make every other replica droppable.

        Apply calls this, so the result for an entry of a released log must never change. In
        particular, a member that is out counts here.
        """
        return not self.is_full_replication and len(self.staying.intersection(kept)) >= self.wanted

    def failures_survived(self, holders: Holders) -> int:
        """Return how many more members can fail. It is negative if too many have failed."""
        return len(self.usable.intersection(holders)) - self.needed

    def zone_failures_survived(self, holders: Holders) -> int:
        """Return how many more zones can fail. It is negative if too many have failed."""
        sizes = Counter(self._zones[node] for node in self.usable.intersection(holders))
        spare = self.failures_survived(holders)
        losses = accumulate(sorted(sizes.values(), reverse=True))
        return spare if spare < 0 else sum(lost <= spare for lost in losses)

    def _zones_of(self, nodes: Iterable[NodeId]) -> set[str]:
        return {self._zones[node] for node in nodes}
