"""Maintains the index of the blobs that can be erasure-coded, from feature level 13 on.

The encoder reads only this index, so small, exempt and encoded blobs cost it nothing. A backfill
adds the older blobs, a bounded number in each log entry.
"""

from copy import replace
from itertools import islice

from sos.base.features import LEVEL_ERASURE
from sos.catalog.schema import keys, records
from sos.catalog.schema.model import BlobRecord
from sos.catalog.schema.replicas.erasure_tables import ENCODABLE, ENCODABLE_BLOBS, Encodable
from sos.catalog.store.writing.holder_index import BLOBS_INDEXED_MAX
from sos.catalog.store.writing.writer import RowWriter


class EncodableIndex:
    """Updates the index."""

    def __init__(self, rows: RowWriter) -> None:
        self._rows = rows
        self._state = rows.get(ENCODABLE, None) if rows.feature_level >= LEVEL_ERASURE else None

    def continue_backfill(self) -> None:
        """Visit the next blobs, if the backfill is due."""
        state = self._state or Encodable()
        if self._rows.feature_level < LEVEL_ERASURE or state.position is None:
            return
        rows = self._rows.scan_rows(keys.BLOB, keys.BLOB + state.position + b"\x00")
        page = [records.decode_blob(*row) for row in islice(rows, BLOBS_INDEXED_MAX)]
        position = page[-1].blob if len(page) == BLOBS_INDEXED_MAX else None
        self._save(replace(state, position=position))
        for record in page:
            self.update(record)

    def lower_size(self, min_bytes: int) -> None:
        """Include smaller blobs, which takes another backfill."""
        if self._state is not None and min_bytes < self._state.min_bytes:
            self._save(replace(self._state, min_bytes=min_bytes, position=b""))
            self._rows.has_deferred_work = True
            self.continue_backfill()

    def update(self, record: BlobRecord, *, is_forgotten: bool = False) -> None:
        """Add or delete the row of a blob that is new, changed or forgotten."""
        state = self._state
        if state is None or record.size_bytes < state.min_bytes:
            return
        row_key = ENCODABLE_BLOBS + record.blob
        should_be_indexed = state.admits(record) and not is_forgotten
        if should_be_indexed == (self._rows.read_value(row_key) is not None):
            return
        if should_be_indexed:
            self._rows.add(row_key, b"")
        else:
            self._rows.take(row_key)
        sign = 1 if should_be_indexed else -1
        size_bytes = state.size_bytes + sign * record.size_bytes
        self._save(replace(state, blob_count=state.blob_count + sign, size_bytes=size_bytes))

    def _save(self, state: Encodable) -> None:
        self._state = state
        self._rows.replace(ENCODABLE.row_key(None), ENCODABLE.encode(state))
