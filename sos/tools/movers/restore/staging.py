"""A local LMDB copy of a backup's rows, and a walk over the versions in it."""

from collections.abc import Callable, Iterable, Iterator
from contextlib import closing, contextmanager
from copy import replace
from itertools import islice
from pathlib import Path
from typing import Final

from msgspec import Struct

from sos.base.errors import Corruption, SosError, StartRefused
from sos.base.limits import INLINE_BYTES_MAX
from sos.base.names.snapshot_names import REPORTED_MAX
from sos.base.packing import PackingError
from sos.catalog.rules.history.reads import snapshots_of
from sos.catalog.schema import keys, records
from sos.catalog.schema.model import BucketRecord, Extent, ObjectRecord, PartRecord
from sos.catalog.store.environment import Environment, LmdbError, Transaction, begin, open_writer
from sos.catalog.store.listing.list_objects import rows_under
from sos.catalog.store.reading.row_reader import RowReader
from sos.s3.protocol.version_ids import version_id
from sos.service.ingest import records as ingest_records
from sos.tools.movers.backup.manifest import Manifest

ROW_BYTES: Final = 256  # An estimate of the space that a row takes without its body.
BODY_OVERHEAD_BYTES: Final = 2048  # A body takes whole pages or blocks.
_ROW_KEY_BYTES_MAX: Final = 511  # LMDB's limit.
# What the catalog's decoders raise for a row that has a valid checksum but invalid fields.
_DECODING_ERRORS: Final = (Corruption, PackingError, ValueError, LookupError, TypeError)

DAMAGED: Final = "its bytes are missing or damaged in the backup"

Row = tuple[bytes, bytes]


class DamagedBackup(SosError):
    """The backup lacks bodies, and the operator has not agreed to go on without them."""


class TooLittleSpace(SosError):
    """The restored data would not fit on its disks."""


class InvalidCatalog(SosError):
    """The backup's files are intact, but its rows are not a valid catalog."""

    def __init__(self, why: object) -> None:
        super().__init__(f"the catalog in this backup is invalid: {why}; try another --backup")


class Omission(Struct, frozen=True, kw_only=True):
    """Something that a restore could not bring back. ``key`` is empty for a bucket's setting."""

    bucket: str
    key: str = ""
    version_id: str = ""  # The id in the backup, or "" for an unfinished upload.
    reason: str
    is_damaged: bool = False  # The backup lacks its bytes.
    has_gone_back: bool = False  # An older version of the key is now its current one.
    snapshots: list[str] | None = None  # For a before-image, the first snapshots that show it.


OnOmission = Callable[[Omission], None]


class Staging:
    """An LMDB environment that is filled in key order. ``record_sum`` covers the appended rows."""

    def __init__(self, environment: Environment) -> None:
        self.environment = environment
        self.record_sum = 0

    def append(self, rows: Iterable[Row]) -> None:
        """Verify and append rows, in one transaction. Raises: InvalidCatalog."""
        with self.writing() as transaction:
            for row_key, stored in rows:
                if not keys.PREFIX_BYTES <= len(row_key) <= _ROW_KEY_BYTES_MAX:
                    raise InvalidCatalog(f"a row has a key of {len(row_key)} bytes")
                check_row(row_key, stored)
                if not transaction.put(row_key, stored, append=True):
                    raise InvalidCatalog(f"{keys.describe(row_key)} is out of order")
                self.record_sum += records.record_hash(stored)

    @contextmanager
    def writing(self) -> Iterator[Transaction]:
        """Commit the transaction if the block succeeds."""
        transaction = begin(self.environment, write=True)
        try:
            yield transaction
            transaction.commit()
        finally:
            transaction.abort()

    @contextmanager
    def reading(self) -> Iterator[RowReader]:
        """Read the committed rows."""
        transaction = begin(self.environment)
        try:
            yield RowReader(transaction)
        finally:
            transaction.abort()


@contextmanager
def open_staging(directory: Path, manifest: Manifest) -> Iterator[Staging]:
    """Create an environment for a backup's rows in ``directory``. Raises: SosError, OSError."""
    inline_bytes = min(manifest.body_bytes, manifest.body_count * INLINE_BYTES_MAX)
    expected_bytes = max(0, manifest.row_count * ROW_BYTES + inline_bytes)
    try:
        with closing(open_writer(directory, expected_bytes=expected_bytes)) as environment:
            yield Staging(environment)
    except LmdbError as error:
        raise SosError(f"the catalog cannot be written to {directory}: {error}") from error


def check_row(row_key: bytes, stored: bytes) -> None:
    """Raise InvalidCatalog unless the row's checksum is valid."""
    if not records.is_sealed(row_key, stored):
        raise InvalidCatalog(records.bad_row(row_key, stored))


@contextmanager
def decoding_rows() -> Iterator[None]:
    """Turn the failure to decode a backup's row into InvalidCatalog."""
    try:
        yield
    except _DECODING_ERRORS as error:
        raise InvalidCatalog(error) from error


def current_versions(
    rows: RowReader, bucket_id: int, prefix: str = ""
) -> Iterator[tuple[str, ObjectRecord]]:
    """Yield each key with its current version, in byte order."""
    start = prefix.encode()
    with decoding_rows():
        for key, row_key, stored in rows_under(rows.transaction, bucket_id, start, start):
            yield key.decode(), records.decode_object(row_key, stored)


def visible_versions(
    rows: RowReader, bucket: BucketRecord, prefix: str
) -> Iterator[tuple[str, ObjectRecord]]:
    """Like ``current_versions``, but without the changes of an unfinished rollback."""
    if bucket.switch is None:
        yield from current_versions(rows, bucket.bucket_id, prefix)
        return
    with decoding_rows():
        for key, _ in rows.objects_at(bucket.bucket_id, bucket.switch.number, prefix):
            if (record := rows.visible_object(bucket, key)) is not None:
                yield key, record


def snapshot_versions(
    rows: RowReader, bucket: BucketRecord, name: str, prefix: str
) -> Iterator[tuple[str, ObjectRecord]]:
    """Yield a snapshot's objects, without older versions or ACLs. Raises: StartRefused."""
    with decoding_rows():
        numbers = {
            snapshot.name: snapshot.number for snapshot in snapshots_of(rows, bucket.bucket_id)
        }
        if name not in numbers:
            newest = ", ".join(list(numbers)[-REPORTED_MAX:])
            raise StartRefused(
                f"in this backup, the bucket {bucket.name} has no snapshot {name!r}: "
                + (f"the newest are {newest}" if newest else "try another --backup")
            )
        for key, record in rows.objects_at(bucket.bucket_id, numbers[name], prefix):
            if record is not None:
                yield key, replace(record, older=0, acl="")


def history(
    rows: RowReader, bucket_id: int, key: str, current: ObjectRecord
) -> Iterator[ObjectRecord]:
    """Yield the versions of a key up to ``current``, oldest first. A rollback may add more."""
    if current.older:
        with decoding_rows():
            table = keys.version_prefix(bucket_id, key.encode())
            for row in islice(_rows_reversed(rows.transaction, table), current.older):
                yield records.decode_object(*row)
    yield current


def _rows_reversed(transaction: Transaction, table: bytes) -> Iterator[Row]:
    cursor = transaction.cursor()
    end = keys.successor(table)
    assert end is not None
    is_found = cursor.prev() if cursor.set_range(end) else cursor.last()
    while is_found and cursor.key().startswith(table):
        yield cursor.key(), cursor.value()
        is_found = cursor.prev()


def parts_of(rows: RowReader, record: ObjectRecord) -> list[PartRecord]:
    """Return the parts of a version that clients see."""
    with decoding_rows():
        return ingest_records.parts_of(rows, record)


def stored_extents(rows: RowReader, record: ObjectRecord) -> list[Extent]:
    """Return the extents that hold a version's bytes, in order."""
    with decoding_rows():
        return ingest_records.stored_extents(rows, record)


def omitted_version(
    token_secret: bytes, bucket: str, key: str, record: ObjectRecord, reason: str
) -> Omission:
    """Name a version by the id that it had in the cluster that was backed up."""
    return Omission(
        bucket=bucket,
        key=key,
        version_id=version_id(token_secret, record.version),
        reason=reason,
        is_damaged=reason == DAMAGED,
    )
