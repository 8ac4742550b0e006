"""Maintains the index of blobs by holder set (``sos.catalog.schema.replicas.holder_sets``).

Nothing is written until feature level 10, or until the policy first sets a fixed number of
replicas. A backfill then visits the existing blobs in order of id, a bounded number in each log
entry. The index always covers exactly the blobs up to the backfill's position. That position is a
catalog row, so it survives restarts, snapshots and leader changes.

Every write to a blob's holders updates the index in the same transaction. When a blob gains a
holder, removed members are deleted from its row, so old sets disappear with the repair. With N
nodes and R replicas there are about "N choose R" counters, such as 7,140 for 36 nodes and three
replicas. An encoded blob is listed once, under its scheme and its fragments' holders. Fragments
follow one of 1,024 rankings, which bounds the number of sets.
"""

from collections import defaultdict
from collections.abc import Iterable
from copy import replace
from itertools import islice
from typing import Final, NamedTuple

from sos.base.features import LEVEL_HOLDER_INDEX, LEVEL_TRANSACTIONS
from sos.catalog.schema import keys, records
from sos.catalog.schema.model import BlobId, BlobRecord, NodeId
from sos.catalog.schema.replicas.holder_sets import (
    HOLDER_INDEX,
    HOLDER_SETS,
    HolderIndexState,
    HolderSet,
    indexed_prefix,
    set_key,
)
from sos.catalog.store.writing.writer import RowWriter
from sos.shared.redundancy import Scheme

# The backfill's budget for one log entry. All members must use the same value, or their digests
# would differ.
BLOBS_INDEXED_MAX: Final = 256


class Indexed(NamedTuple):
    """The fields of a ``BlobRecord`` that the index needs."""

    blob: BlobId
    size_bytes: int
    nodes: tuple[NodeId, ...]
    scheme: Scheme | None = None


class HolderIndex:
    """Updates the index. ``state`` is None while there is no index."""

    def __init__(self, rows: RowWriter) -> None:
        self._rows = rows
        self.state = rows.holder_index() if rows.feature_level >= LEVEL_TRANSACTIONS else None
        # Whether ``update`` keeps the members' counters of missing replicas. See ``recount``.
        self.counts_missing = self.should_count_missing()

    @property
    def is_partial(self) -> bool:
        """Whether the policy sets a fixed number of replicas, instead of one on every member."""
        return self.state is not None and self.state.is_partial

    def should_count_missing(self) -> bool:
        return self.state is not None and self.state.counts_missing(self._rows.feature_level)

    def recount(self) -> None:
        """Compute each member's missing replicas from the sets, and keep them current from now on.

        Only full replication has such counters. They leave out encoded blobs.
        """
        self.counts_missing = True
        rows = self._rows.scan_rows(HOLDER_SETS.prefix, HOLDER_SETS.prefix)
        sets = [HOLDER_SETS.decode(*row) for row in rows]
        for member in self._rows.members():
            lacking = [
                holder_set
                for holder_set in sets
                if holder_set.scheme is None and member.node not in holder_set.holders
            ]
            blob_count = sum(holder_set.blob_count for holder_set in lacking)
            size_bytes = sum(holder_set.size_bytes for holder_set in lacking)
            self._rows.count_missing(member.node, blob_count, size_bytes, is_total=True)

    def set_mode(self, *, is_partial: bool) -> None:
        """Record a change between full and partial replication, and start an index if needed."""
        is_new = self.state is None
        self.counts_missing = False
        self._rows.has_deferred_work = True
        position = b"" if self.state is None else self.state.position
        index = self._rows.state.index
        self._save(HolderIndexState(is_partial=is_partial, since_index=index, position=position))
        if is_new:
            self.continue_backfill()

    def continue_backfill(self) -> None:
        """Index the next blobs, if the backfill is running."""
        if self.state is None and self._rows.feature_level >= LEVEL_HOLDER_INDEX:
            self.state = HolderIndexState(is_partial=False, since_index=0, position=b"")
        if self.state is None or self.state.position is None:
            return
        start = keys.BLOB + self.state.position + b"\x00"
        rows = islice(self._rows.scan_rows(keys.BLOB, start), BLOBS_INDEXED_MAX)
        page = [records.decode_blob(*row) for row in rows]
        position = page[-1].blob if len(page) == BLOBS_INDEXED_MAX else None
        self._save(replace(self.state, position=position))
        self.update(added=page)

    def update(
        self,
        *,
        removed: Iterable[BlobRecord | Indexed] = (),
        added: Iterable[BlobRecord | Indexed] = (),
    ) -> None:
        """Remove and add blobs under their holders. Each changed counter is written once."""
        if self.state is None:
            return
        blobs: dict[tuple[tuple[NodeId, ...], Scheme | None], int] = defaultdict(int)
        size_bytes: dict[tuple[tuple[NodeId, ...], Scheme | None], int] = defaultdict(int)
        for sign, changed in ((-1, removed), (1, added)):
            for record in changed:
                if not self.state.covers(record.blob):
                    continue
                place = record.nodes, record.scheme
                row_key = indexed_prefix(*place) + record.blob
                if sign > 0:
                    self._rows.add(row_key, b"")
                else:
                    taken = self._rows.take(row_key)
                    assert taken is not None, "a blob is missing from the holder index"
                blobs[place] += sign
                size_bytes[place] += sign * record.size_bytes
        for place, change in blobs.items():
            self._count(*place, change, size_bytes[place])

    def _count(
        self, holders: tuple[NodeId, ...], scheme: Scheme | None, blob_count: int, size_bytes: int
    ) -> None:
        if self.counts_missing and scheme is None:
            for member in self._rows.members():
                if member.node not in holders:
                    self._rows.count_missing(member.node, blob_count, size_bytes)
        row_key = HOLDER_SETS.row_key(set_key(holders, scheme))
        before = self._rows.read_value(row_key)
        if before is not None:
            counted = HOLDER_SETS.decode(row_key, before)
            blob_count += counted.blob_count
            size_bytes += counted.size_bytes
        assert blob_count >= 0, "a holder set has a negative number of blobs"
        if blob_count:
            after = HolderSet(
                holders=holders, blob_count=blob_count, size_bytes=size_bytes, scheme=scheme
            )
            self._rows.overwrite(row_key, before, HOLDER_SETS.encode(after))
        else:
            self._rows.take(row_key)

    def _save(self, state: HolderIndexState) -> None:
        self.state = state
        self._rows.replace(HOLDER_INDEX.row_key(None), HOLDER_INDEX.encode(state))
