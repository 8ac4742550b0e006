"""Chooses the members that store a blob, by weighted rendezvous hashing. Pure.

Each member draws a uniform number from its name and the blob's id, and divides it by its weight.
The lowest scores win. A member's score does not depend on the other members, so a join or a
removal moves only the replicas that the changed member gains or loses.

Placement is only a preference: reads and repair follow the holders that the catalog lists. Apply
never calls this module, because it uses floating point and may differ between releases.

The usual score, ``-log(hash) / weight``, is exact for one replica. With three replicas on a few
nodes it overfills the small nodes, so this module omits the logarithm. Zones take priority over
weights, so a small zone fills first.
"""

from collections.abc import Collection, Sequence
from hashlib import blake2b
from typing import Final, NamedTuple

from sos.base.names.node_id import name_of
from sos.catalog.schema.model import BlobId, Member, NodeId
from sos.catalog.schema.replicas.placement import PlacementPolicy
from sos.shared.redundancy import write_quorum

_MASK: Final = (1 << 64) - 1
# Fragments follow one of this many rankings. That bounds the number of holder sets, which would
# otherwise be 134,596 for six of 24 members.
PLACEMENT_GROUPS: Final = 1024


class _Candidate(NamedTuple):
    node: NodeId
    multiplier: int
    scale: float  # The inverse of the weight.


class Placement:
    """The placement for one policy and one member list. Build it once, and use it for many blobs.

    ``eligible`` are the members that are neither leaving nor out. ``copies`` is the number of
    targets of each blob, which is below the policy's number if too few members are eligible.
    """

    def __init__(self, policy: PlacementPolicy, members: Sequence[Member]) -> None:
        self.policy = policy
        self.write_quorum = write_quorum(members, policy.replicas)
        staying = [NodeId(member.node) for member in members if not member.leaving]
        entries = {node: policy.node(name_of(node)) for node in staying}
        weights = [entry.weight for entry in entries.values() if entry.weight]
        mean_weight = sum(weights) / len(weights) if weights else 1
        self._candidates = [
            _Candidate(node, _hash(entry.name.encode()) | 1, 1 / (entry.weight or mean_weight))
            for node, entry in entries.items()
        ]
        # A node id contains "@", so it cannot equal the name of a zone.
        self._zones = {node: entry.zone or node for node, entry in entries.items()}
        self._has_shared_zone = len(set(self._zones.values())) < len(staying)
        self._out = frozenset(node for node, entry in entries.items() if entry.is_out)
        # Under full replication, a member that is out remains a target for whole replicas.
        skipped = () if policy.replicas is None else self._out
        self.eligible = tuple(node for node in staying if node not in skipped)
        self.copies = min(policy.replicas or len(staying), len(self.eligible))

    def targets(self, blob: BlobId) -> tuple[NodeId, ...]:
        """Return the members that should hold ``blob``. Under full replication, that is all."""
        if self.policy.replicas is None:
            return self.eligible
        return tuple(self.rank(blob)[: self.copies])

    def rank(
        self, blob: BlobId, *, avoid: Collection[NodeId] = (), holders: Collection[NodeId] = ()
    ) -> list[NodeId]:
        """Return the non-leaving members in the order in which they should get a replica.

        Every zone gets one replica before any zone gets a second. Members that are out or in
        ``avoid`` come last, and do not count as a replica in their zone. ``holders`` already have a
        replica, so they are left out of the result but count for their zones.
        """
        point = _hash(blob)
        scores = [
            ((point * multiplier & _MASK) * scale, node)
            for node, multiplier, scale in self._candidates
        ]
        scores.sort()
        ranked = [node for _, node in scores if node not in holders]
        last = [node for node in ranked if node in self._out or node in avoid]
        if last:
            ranked = [node for node in ranked if node not in last]
        if self._has_shared_zone:
            ranked = self._spread(ranked, holders)
        return ranked + last

    def rank_fragments(
        self, blob: BlobId, *, avoid: Collection[NodeId] = (), holders: Collection[NodeId] = ()
    ) -> list[NodeId]:
        """Like ``rank``, for the fragments of ``blob``. Any fragment can be on any target."""
        return self.rank(
            BlobId(placement_group(blob).to_bytes(16, "big")), avoid=avoid, holders=holders
        )

    def _spread(self, ranked: list[NodeId], holders: Collection[NodeId]) -> list[NodeId]:
        """Reorder ``ranked`` into rounds that each take the best remaining member of each zone."""
        zones = self._zones
        used = dict.fromkeys(zones.values(), 0)
        for node in holders:
            if node in zones:
                used[zones[node]] += 1
        rounds: dict[NodeId, int] = {}
        for node in ranked:
            zone = zones[node]
            rounds[node] = used[zone] = used[zone] + 1
        return sorted(ranked, key=rounds.__getitem__)


def placement_group(blob: BlobId) -> int:
    """Return the number of the ranking that the fragments of ``blob`` follow."""
    return _hash(blob) % PLACEMENT_GROUPS


def _hash(data: bytes) -> int:
    return int.from_bytes(blake2b(data, digest_size=8).digest(), "big")
