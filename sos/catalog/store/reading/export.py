"""Reads the rows and the inline bodies of a snapshot file, in batches, for a backup.

The methods touch the disk, so callers run them in a thread.
"""

from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from copy import replace
from pathlib import Path
from typing import NamedTuple

from sos.base.errors import CorruptRow
from sos.catalog.schema import keys, records
from sos.catalog.schema.model import BlobId, BlobRecord
from sos.catalog.store.environment import Environment, checked_copy
from sos.catalog.store.reading.views import View, open_view

# The key, the value, and the size of the body if the row is a blob or an inline body.
ExportedRow = tuple[bytes, bytes, int | None]


class RowBatch(NamedTuple):
    """Consecutive rows, and the position after them."""

    rows: list[ExportedRow]
    last_key: bytes  # The database key of the last row, as stored.
    record_sum: int  # The sum over all rows up to ``last_key``.


class SnapshotFile:
    """An open snapshot. A process can open a file only once, but threads may share the result."""

    def __init__(self, environment: Environment) -> None:
        self._environment = environment

    def view(self) -> View:
        return open_view(self._environment, 0)

    def row_count(self) -> int:
        """Return how many rows ``rows`` yields in all, which excludes those of fragments."""
        count: int = self._environment.stat()["entries"]
        with self.view() as view:
            sets = view.holder_sets()
            return count - sum(
                holder_set.blob_count * holder_set.scheme.total
                for holder_set in sets
                if holder_set.scheme
            )

    def rows(
        self,
        after: bytes,
        record_sum: int,
        size_bytes: int,
        originals: Mapping[bytes, bytes | None],
    ) -> RowBatch:
        """Verify about ``size_bytes`` of rows after the key ``after``. The last batch is empty.

        An inline body is left out of its row's key and value. ``originals`` has values to use in
        place of corrupt inline bodies, or None for a body that is lost. From the row of a lost
        body, only the reference count and the size are read, without verification.

        A backup stores whole blobs. An encoded blob therefore appears as a replicated one without
        holders, and the rows of fragments are left out.

        Raises: Corruption. A CorruptRow after the first row ends the batch instead.
        """
        rows: list[ExportedRow] = []
        with self.view() as view:
            # ``scan_rows`` would fail on a corrupt row before the start, which the caller has
            # already replaced. The record sum detects a search that went wrong.
            cursor = view.transaction.cursor()
            is_found = cursor.set_range(after + b"\x00")
            if not is_found:
                return RowBatch([], after, record_sum % records.SUM_MODULUS)
            for row_key, stored in cursor.iternext(keys=True, values=True):
                value = readable = originals.get(row_key) or stored
                is_lost_body = value is stored and row_key in originals
                if is_lost_body:  # A new checksum lets the decoder read the count and the size.
                    readable = records.seal(row_key, stored[records.CHECKSUM_BYTES :])
                try:
                    if row := _export_row(row_key, readable):
                        rows.append(row)
                except CorruptRow:
                    if not rows:
                        raise
                    break
                if row_key != keys.STATE_KEY:
                    record_sum += records.record_hash(value)
                after = row_key
                size_bytes -= len(row_key) + len(value)
                if rows and size_bytes <= 0:
                    break
        return RowBatch(rows, after, record_sum % records.SUM_MODULUS)

    def bodies(
        self, blobs: Sequence[BlobId], size_bytes: int
    ) -> list[bytes | BlobRecord | CorruptRow | None]:
        """Look up ``blobs`` in order, until about ``size_bytes`` of inline bodies are found.

        Each result is an inline body, the record of a blob file, the error for a corrupt inline
        body, or None for an unknown id. Raises: Corruption.
        """
        found: list[bytes | BlobRecord | CorruptRow | None] = []
        with self.view() as view:
            for blob in blobs:
                try:
                    data = view.inline_body(blob)
                except CorruptRow as error:
                    found.append(error.with_traceback(None))
                    continue
                found.append(view.blob_file(blob) if data is None else data)
                size_bytes -= len(data or b"")
                if size_bytes <= 0:
                    break
        return found


@contextmanager
def open_snapshot_file(file: Path) -> Iterator[SnapshotFile]:
    """Open and check a snapshot file. Raises: Corruption, Shortage, OSError."""
    with checked_copy(file) as environment:
        yield SnapshotFile(environment)


def _export_row(row_key: bytes, value: bytes) -> ExportedRow | None:
    if row_key.startswith(keys.INLINE):
        reference_count, data = records.decode_inline(row_key, value)
        short_key = row_key[: keys.INLINE_KEY_BYTES]
        empty = records.seal(short_key, records.encode_inline(reference_count, b""))
        return short_key, empty, len(data)
    if row_key.startswith(keys.BLOB):
        record = records.decode_blob(row_key, value)
        if record.parent is not None:
            return None
        if record.scheme is not None:
            whole = replace(record, scheme=None, fragments=())
            value = records.seal(row_key, records.encode_blob(whole))
        return row_key, value, record.size_bytes
    records.unseal(row_key, value)
    return row_key, value, None
