"""Maintains the index of blobs by holder set (``sos.catalog.schema.holder_sets``).

Nothing is written until the number of replicas is first set to a number. A backfill then visits the
existing blobs in order of id, a bounded number in each log entry. The index always covers exactly
the blobs up to the backfill's position, which is a catalog row and so survives restarts, snapshots
and leader changes.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable
from dataclasses import replace
from itertools import islice
from typing import Final

from sos.base.features import LEVEL_TRANSACTIONS
from sos.catalog.schema import keys, records
from sos.catalog.schema.holder_sets import (
    HOLDER_INDEX,
    HOLDER_SETS,
    HolderIndexState,
    HolderSet,
    indexed_prefix,
)
from sos.catalog.schema.model import BlobRecord, NodeId
from sos.catalog.store.writer import RowWriter

# The backfill's budget for one log entry. All replicas must use the same value.
BLOBS_INDEXED_MAX: Final = 256


class HolderIndex:
    """Updates the index within one transaction. ``state`` is None while there is no index."""

    def __init__(self, rows: RowWriter) -> None:
        self._rows = rows
        self.state = rows.holder_index() if rows.feature_level >= LEVEL_TRANSACTIONS else None

    @property
    def is_partial(self) -> bool:
        """Whether the number of replicas is a number."""
        return self.state is not None and self.state.is_partial

    def set_mode(self, *, is_partial: bool) -> None:
        """Record a change between full and partial replication. The first starts the backfill."""
        is_new = self.state is None
        position = b"" if self.state is None else self.state.position
        index = self._rows.state.index
        self._save(HolderIndexState(is_partial=is_partial, since_index=index, position=position))
        if is_new:
            self.continue_backfill()

    def continue_backfill(self) -> None:
        """Index the next blobs, if the backfill is running. This runs once per entry."""
        if self.state is None or self.state.position is None:
            return
        start = keys.BLOB + self.state.position + b"\x00"
        rows = islice(self._rows.scan_rows(keys.BLOB, start), BLOBS_INDEXED_MAX)
        page = [records.decode_blob(*row) for row in rows]
        position = page[-1].blob if len(page) == BLOBS_INDEXED_MAX else None
        self._save(replace(self.state, position=position))
        self.update(added=page)

    def update(
        self, *, removed: Iterable[BlobRecord] = (), added: Iterable[BlobRecord] = ()
    ) -> None:
        """Remove and add blobs under their holders. Each changed counter is written once."""
        if self.state is None:
            return
        blobs: Counter[tuple[NodeId, ...]] = Counter()
        size_bytes: Counter[tuple[NodeId, ...]] = Counter()
        for sign, changed in ((-1, removed), (1, added)):
            for record in changed:
                if not self.state.covers(record.blob):
                    continue
                row_key = indexed_prefix(record.holders) + record.blob
                if sign > 0:
                    self._rows.add(row_key, b"")
                else:
                    taken = self._rows.take(row_key)
                    assert taken is not None, "a blob is missing from the holder index"
                blobs[record.holders] += sign
                size_bytes[record.holders] += sign * record.size_bytes
        for holders, change in blobs.items():
            self._count(holders, change, size_bytes[holders])

    def _count(self, holders: tuple[NodeId, ...], blob_count: int, size_bytes: int) -> None:
        row_key = HOLDER_SETS.row_key(holders)
        before = self._rows.read_value(row_key)
        if before is not None:
            counted = HOLDER_SETS.decode(row_key, before)
            blob_count += counted.blob_count
            size_bytes += counted.size_bytes
        assert blob_count >= 0, "a holder set has a negative number of blobs"
        if blob_count:
            after = HolderSet(holders=holders, blob_count=blob_count, size_bytes=size_bytes)
            self._rows.overwrite(row_key, before, HOLDER_SETS.encode(after))
        else:
            self._rows.take(row_key)

    def _save(self, state: HolderIndexState) -> None:
        self.state = state
        self._rows.replace(HOLDER_INDEX.row_key(None), HOLDER_INDEX.encode(state))
