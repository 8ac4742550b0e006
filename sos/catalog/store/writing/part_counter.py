"""Counts the bytes in the parts of unfinished uploads, for each upload and each bucket.

These counters exist from feature level 8. Nothing is written below that level, because the digests
of older releases do not cover these rows. When the level is activated, a backfill visits the
existing parts in order of upload id and part number, a bounded number in each log entry.

The counters always equal the sum of the parts up to the backfill's position. A write to a later
part is not counted, because the backfill will find its result. The position is a catalog row, so
the backfill survives restarts, snapshots and leader changes.
"""

from typing import Final

from sos.base.features import LEVEL_QUOTAS
from sos.base.limits import PARTS_MAX
from sos.catalog.rules import view as writes
from sos.catalog.schema import keys, records, upload_records
from sos.catalog.schema.model import UploadId, UploadRecord
from sos.catalog.schema.tables import BUCKET_PART_BYTES, UPLOAD_PART_BYTES, PartBytes, Table
from sos.catalog.store.writing.writer import Handlers, RowWriter

# The backfill's budget for one log entry. All members must use the same values, or their digests
# would differ.
PARTS_COUNTED_MAX: Final = 1024
UPLOADS_COUNTED_MAX: Final = 64
_START: Final = (UploadId(b""), 0)


class PartCounter:
    """Maintains the part counters."""

    def __init__(self, rows: RowWriter) -> None:
        self._rows = rows
        self._position = rows.backfill_position() if rows.feature_level >= LEVEL_QUOTAS else None

    def handlers(self) -> Handlers:
        """Return the method that performs each kind of write."""
        return {writes.CountPart: self._count_part}

    def remove_upload(self, bucket_id: int, upload: UploadId) -> None:
        """Subtract the counted parts of an upload that was completed, aborted or dropped."""
        if self._rows.feature_level < LEVEL_QUOTAS:
            return
        counted = self._rows.get(UPLOAD_PART_BYTES, upload)
        if counted is not None:
            self._add(bucket_id, upload, -counted.size_bytes)

    def start_backfill(self) -> None:
        """Begin to count the existing parts. Call this once, when level 8 is activated."""
        self._position = _START
        self.continue_backfill()

    def continue_backfill(self) -> None:
        """Count the next parts, if a backfill is running."""
        if self._position is None:
            return
        self._position = self._count_after(*self._position)
        if self._position is None:
            self._rows.take(keys.COUNTING_KEY)
        else:
            upload, number = self._position
            self._rows.replace(keys.COUNTING_KEY, records.encode_number_and_bytes(number, upload))

    def _count_after(self, upload: UploadId, number: int) -> tuple[UploadId, int] | None:
        """Count parts until the budget is spent. Return the new position, or None at the end."""
        parts_left = PARTS_COUNTED_MAX
        for _ in range(UPLOADS_COUNTED_MAX):
            record = self._next_upload(upload, is_included=number < PARTS_MAX)
            if record is None:
                return None
            after = number if record.upload == upload else 0
            upload = record.upload
            parts = self._rows.parts(upload, after, parts_left)
            self._add(record.bucket_id, upload, sum(part.size_bytes for part in parts.values()))
            parts_left -= len(parts)
            if not parts_left:
                return upload, max(parts)
            number = PARTS_MAX
        return upload, number

    def _next_upload(self, start: UploadId, *, is_included: bool) -> UploadRecord | None:
        row_key = keys.upload_key(start) + (b"" if is_included else b"\x00")
        row = next(self._rows.scan_rows(keys.UPLOAD, row_key), None)
        return None if row is None else upload_records.decode_upload(*row)

    def _count_part(self, write: writes.CountPart) -> None:
        if self._rows.feature_level < LEVEL_QUOTAS:
            return
        upload = write.upload
        if self._position is None or (upload.upload, write.number) <= self._position:
            self._add(upload.bucket_id, upload.upload, write.change_bytes)

    def _add(self, bucket_id: int, upload: UploadId, change_bytes: int) -> None:
        if change_bytes:
            self._add_to(UPLOAD_PART_BYTES, upload, change_bytes)
            self._add_to(BUCKET_PART_BYTES, bucket_id, change_bytes)

    def _add_to[Key](self, table: Table[Key, PartBytes], key: Key, change_bytes: int) -> None:
        row_key = table.row_key(key)
        before = self._rows.read_value(row_key)
        total = change_bytes + (0 if before is None else table.decode(row_key, before).size_bytes)
        assert total >= 0, "parts have a negative number of bytes"
        if total:
            self._rows.overwrite(row_key, before, table.encode(PartBytes(total)))
        else:
            self._rows.take(row_key)
