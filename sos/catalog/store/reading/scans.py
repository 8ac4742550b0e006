"""Scans over many rows, for the scrub and integrity checks. ``View`` has them as methods."""

import struct
from collections.abc import Callable, Container, Iterator, Sequence
from itertools import islice
from operator import itemgetter
from typing import Final

from sos.base.checksum import crc64nvme
from sos.base.errors import CorruptRow
from sos.base.names.snapshot_names import REPORTED_MAX
from sos.catalog.rules.history.reads import snapshots_of
from sos.catalog.schema import keys, records, upload_records
from sos.catalog.schema.extents import extents_of
from sos.catalog.schema.model import (
    BlobId,
    ObjectRecord,
    UploadId,
    VersionNumber,
)
from sos.catalog.schema.records import CHECKSUM_BYTES, SUM_MODULUS, record_hash, unseal
from sos.catalog.schema.snapshots.history_tables import IMAGE_LOG, IMAGES, image_id, packed
from sos.catalog.store.listing.list_objects import rows_from
from sos.catalog.store.reading.row_reader import RowReader
from sos.catalog.store.reading.seek import check_row, seek

_ID_BYTES: Final = 16
_BATCH_ROWS: Final = 128  # A batch is held in memory, and most large rows have 16 KiB.
_LITTLE_ENDIAN_CHECKSUM_OF: Final = itemgetter(slice(CHECKSUM_BYTES - 1, None, -1))
_BODY_OF: Final = itemgetter(slice(CHECKSUM_BYTES, None))
# Any message followed by its little-endian CRC has the same CRC, the residue. These bytes take the
# residue back to 0, the CRC of no bytes, so that the next message can follow.
_CRC_RESET: Final = bytes.fromhex("6c3b56b9c2ba17a1")


def check_ends(reader: RowReader) -> None:
    """Read the first row of every table. Raises: Corruption."""
    for table in keys.TABLES:
        start = bytes([table])
        row = next(reader.scan_rows(start, start), None)
        if row is not None:
            unseal(*row)


def objects_of(
    reader: RowReader,
    bucket_id: int,
    blobs: Container[BlobId | UploadId | None],
    after: tuple[str, int],
    limit: int,
) -> tuple[list[tuple[str, VersionNumber]], tuple[str, int] | None]:
    """Search ``limit`` versions after ``after`` for those that use one of these blobs or uploads.

    Returns the matches and the (key, order) to resume from, which is None at the end. The first
    call passes ``("", 0)``.
    """
    found = []
    for number, (key, record) in enumerate(_versions_behind(reader, bucket_id, *after), 1):
        if record.blob in blobs or record.manifest in blobs:
            found.append((key, record.version))
        if number == limit:
            return found, (key, record.order)
    return found, None


def _versions_behind(
    reader: RowReader, bucket_id: int, after: str, order: int
) -> Iterator[tuple[str, ObjectRecord]]:
    """Yield the versions after a position, sorted by key and then newest first."""
    for key, row_key, value in rows_from(reader.transaction, bucket_id, after.encode()):
        # Verify first: a corrupt key may not be valid UTF-8.
        current = records.decode_object(row_key, value)
        name = key.decode()
        if name != after or current.order < order:
            yield name, current
        if current.older:
            table = keys.version_prefix(bucket_id, key)
            start = keys.version_key(bucket_id, key, order) + b"\x00" if name == after else table
            for row in reader.scan_rows(table, start):
                yield name, records.decode_object(*row)


def images_of(
    reader: RowReader, bucket_id: int, after: bytes = b""
) -> Iterator[tuple[bytes, ObjectRecord]]:
    """Yield the database key and the record of a bucket's before-images after the key ``after``."""
    table = IMAGES.prefix + packed(bucket_id)
    for row_key, value in reader.scan_rows(table, max(table, after + b"\x00")):
        yield row_key, IMAGES.decode(row_key, value)


def image_names(reader: RowReader, row_key: bytes) -> tuple[str, list[str]]:
    """Return the object key of a before-image, and the first few snapshots that show it."""
    image = image_id(row_key)
    span = reader.require_row(IMAGE_LOG.row_key(image), IMAGE_LOG.decode)
    snapshots = islice(snapshots_of(reader, image[0], span.since), REPORTED_MAX)
    return span.key, [snapshot.name for snapshot in snapshots if snapshot.number < span.until]


def uploads_with(
    reader: RowReader, blobs: Container[BlobId | None], after: bytes, limit: int
) -> tuple[set[UploadId], bytes | None]:
    """Search ``limit`` parts after the database key ``after`` for those that use one of ``blobs``.

    Returns their uploads and the key to resume from, which is None at the end.
    """
    found = set()
    start = after + b"\x00" if after else keys.PART
    for number, (row_key, value) in enumerate(reader.scan_rows(keys.PART, start), 1):
        part = upload_records.decode_part(row_key, value)
        if any(extent.blob in blobs for extent in extents_of(part)):
            found.add(UploadId(row_key[keys.PREFIX_BYTES : keys.PREFIX_BYTES + _ID_BYTES]))
        if number == limit:
            return found, row_key
    return found, None


def last_key_of(reader: RowReader, table: bytes) -> bytes:
    """Return the greatest database key in or before ``table``. Raises: Corruption.

    A scan stops at this key even if new rows keep arriving.
    """
    cursor = reader.transaction.cursor()
    if not (cursor.prev() if seek(cursor, keys.behind(table)) else cursor.last()):
        return b""
    check_row(reader.transaction, cursor.key(), cursor.value())
    return cursor.key()


def check_rows(reader: RowReader, after: bytes, limit: int) -> tuple[bytes | None, int]:
    """Verify ``limit`` rows after the database key ``after``. Raises: Corruption.

    Returns the key to resume from, which is None at the end, and the number of bytes read.
    """
    size_bytes = 0
    start = after + b"\x00"
    for number, (row_key, value) in enumerate(reader.scan_rows(b"", start), 1):
        check_row(reader.transaction, row_key, value)
        size_bytes += len(row_key) + len(value)
        if number == limit:
            return row_key, size_bytes
    return None, size_bytes


def corrupt_bodies(
    reader: RowReader, after: bytes, limit: int
) -> tuple[bytes | None, list[CorruptRow]]:
    """Verify ``limit`` inline bodies. Return the key to resume from and the corrupt rows."""
    cursor = reader.transaction.cursor()
    if not cursor.set_range(max(after + b"\x00", keys.INLINE)):
        return None, []
    rows = islice(cursor.iternext(keys=True, values=True), limit)
    page = [row for row in rows if row[0].startswith(keys.INLINE) and row[0] > after]
    corrupt = [records.bad_row(*row) for row in page if not records.is_sealed(*row)]
    return (page[-1][0] if page else None), corrupt


def scan_digest(
    reader: RowReader,
    spare: Callable[[CorruptRow], bool] = lambda _: False,
    on_progress: Callable[[], object] = lambda: None,
) -> int:
    """Verify every row and return the recomputed record sum. Raises: Corruption.

    A corrupt row is tolerated if ``spare`` returns True for it.
    """
    transaction = reader.transaction
    cursor = transaction.cursor()
    rows = cursor.iternext(keys=True, values=True) if seek(cursor, b"\x00") else iter(())
    total = 0
    while batch := list(islice(rows, _BATCH_ROWS)):
        row_keys, values = zip(*batch, strict=True)
        total_of_batch = sum_if_sealed(row_keys, values)
        # This is ``check_row`` without a Python frame for each row, because a start waits for it.
        if total_of_batch is None or not all(map(transaction.get, row_keys)):
            _check_each(reader, batch, spare)
            total_of_batch = sum(map(record_hash, values))
        total += total_of_batch
        on_progress()
        if keys.STATE_KEY in row_keys:
            total -= record_hash(values[row_keys.index(keys.STATE_KEY)])
    return total % SUM_MODULUS


def sum_if_sealed(row_keys: Sequence[bytes], values: Sequence[bytes]) -> int | None:
    """Return the sum of the rows' checksums, or None if any of them is wrong.

    One CRC covers all rows, because a call for each row would take twice as long.
    """
    checksums = list(map(_LITTLE_ENDIAN_CHECKSUM_OF, values))
    pieces = [_CRC_RESET] * (4 * len(values))
    # Each row contributes its key, its body, its checksum and ``_CRC_RESET``.
    pieces[0::4] = row_keys
    pieces[1::4] = map(_BODY_OF, values)
    pieces[2::4] = checksums
    stored = b"".join(checksums)
    if len(stored) != CHECKSUM_BYTES * len(values) or crc64nvme(b"".join(pieces)) != 0:
        return None
    return int(sum(struct.unpack(f"<{len(values)}Q", stored)))


def _check_each(
    reader: RowReader, rows: list[tuple[bytes, bytes]], spare: Callable[[CorruptRow], bool]
) -> None:
    """Raise Corruption for the first damaged row that ``spare`` does not tolerate."""
    for row_key, value in rows:
        try:
            check_row(reader.transaction, row_key, value)
        except CorruptRow as bad:
            if reader.stored(row_key) is None or not spare(bad):
                raise
