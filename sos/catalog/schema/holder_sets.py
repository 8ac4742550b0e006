"""The index of blobs by holder set, and the totals that follow from its counters. Pure.

The index exists from the first time that the number of replicas is set to a number. It has one row
for each blob and one counter for each distinct set of holders, so questions about replication need
no scan of the blobs. ``sos.catalog.store.holder_index`` maintains it.
"""

from __future__ import annotations

import hashlib
from collections import Counter
from collections.abc import Iterable, Mapping, Sequence, Set
from typing import Final

from sos.base.values import value
from sos.catalog.schema import keys
from sos.catalog.schema.model import BlobId, NodeId
from sos.catalog.schema.tables import Table, declare_table

_DIGEST_BYTES: Final = 16


@value()
class HolderIndexState:
    """The state of the index, and how the catalog tracks replicas."""

    # True while the number of replicas is a number. Members then have no missing-replica rows.
    is_partial: bool
    since_index: int  # The log index at which ``is_partial`` last changed.
    # While the backfill runs, the id of the last indexed blob. None once every blob is indexed.
    position: bytes | None

    def covers(self, blob: BlobId) -> bool:
        """Return whether the index includes ``blob``. The backfill will find the other blobs."""
        return self.position is None or blob <= self.position


@value()
class HolderSet:
    """The blobs that have exactly these holders. A set without blobs has no row.

    ``holders`` is sorted, can be empty, and can include learners and removed members.
    """

    holders: tuple[NodeId, ...]
    blob_count: int
    size_bytes: int

    def count_on(self, nodes: Set[NodeId]) -> int:
        """Return how many replicas of each blob are on ``nodes``."""
        return sum(holder in nodes for holder in self.holders)


def holders_digest(holders: Sequence[NodeId]) -> bytes:
    """Return the key of a sorted set of holders. It is unambiguous: node ids contain no NUL."""
    return hashlib.blake2b("\0".join(holders).encode(), digest_size=_DIGEST_BYTES).digest()


# This table has one row once the index exists.
HOLDER_INDEX: Final[Table[None, HolderIndexState]] = declare_table(
    0x84, "holder_index", HolderIndexState, tag=180, key=lambda _: b"state"
)
HOLDER_SETS: Final[Table[Sequence[NodeId], HolderSet]] = declare_table(
    0x85, "holder_sets", HolderSet, tag=181, key=holders_digest
)
# The key is the digest of the holders and the blob id. The rows have no body.
BLOBS_BY_HOLDERS: Final = keys.table_prefix(0x86, "blobs_by_holders")


def indexed_prefix(holders: Sequence[NodeId]) -> bytes:
    """Return the prefix of the index rows of a holder set. The blob id follows it."""
    return BLOBS_BY_HOLDERS + holders_digest(holders)


@value(kw_only=False)
class BlobTotal:
    """A number of blobs or replicas, and their size."""

    count: int = 0
    size_bytes: int = 0


@value()
class HolderSummary:
    """How the blobs are replicated, counting only the replicas on some nodes."""

    by_node: Mapping[NodeId, BlobTotal]  # The replicas on each counted node.
    by_replicas: Mapping[int, BlobTotal]  # The blobs that have each number of replicas, from 0.

    @property
    def fewest_replicas(self) -> int | None:
        """The number of replicas of the least replicated blob, or None if there is no blob."""
        return min(self.by_replicas, default=None)

    def below(self, replicas: int) -> BlobTotal:
        """Return the blobs that have fewer than ``replicas`` replicas."""
        return self._total({count: 1 for count in self.by_replicas if count < replicas})

    def above(self, replicas: int) -> BlobTotal:
        """Return the blobs that have more than ``replicas`` replicas."""
        return self._total({count: 1 for count in self.by_replicas if count > replicas})

    def missing(self, replicas: int) -> BlobTotal:
        """Return the replicas that must be added so that each blob has ``replicas``."""
        return self._total({count: max(replicas - count, 0) for count in self.by_replicas})

    def surplus(self, replicas: int) -> BlobTotal:
        """Return the replicas that must be dropped so that no blob has more than ``replicas``."""
        return self._total({count: max(count - replicas, 0) for count in self.by_replicas})

    def _total(self, factors: Mapping[int, int]) -> BlobTotal:
        terms = [(factor, self.by_replicas[count]) for count, factor in factors.items()]
        return BlobTotal(
            sum(factor * total.count for factor, total in terms),
            sum(factor * total.size_bytes for factor, total in terms),
        )


def summarize(sets: Iterable[HolderSet], nodes: Set[NodeId]) -> HolderSummary:
    """Total the replicas on ``nodes``, for example on the members that are reachable."""
    node_blobs: Counter[NodeId] = Counter()
    node_bytes: Counter[NodeId] = Counter()
    blobs: Counter[int] = Counter()
    size_bytes: Counter[int] = Counter()
    for one in sets:
        counted = [holder for holder in one.holders if holder in nodes]
        blobs[len(counted)] += one.blob_count
        size_bytes[len(counted)] += one.size_bytes
        for holder in counted:
            node_blobs[holder] += one.blob_count
            node_bytes[holder] += one.size_bytes
    return HolderSummary(
        by_node={node: BlobTotal(node_blobs[node], node_bytes[node]) for node in sorted(nodes)},
        by_replicas={count: BlobTotal(blobs[count], size_bytes[count]) for count in sorted(blobs)},
    )
