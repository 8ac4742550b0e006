"""Fills a bucket of a stopped node with objects, at a few microseconds for each."""

from collections.abc import Iterator
from contextlib import closing
from copy import replace
from itertools import islice
from pathlib import Path
from typing import Final

from sos.catalog.rules.view import AddInline, AddVersionRow, PutBucket, PutObjectRow
from sos.catalog.schema import keys, records
from sos.catalog.schema.model import BlobId
from sos.catalog.schema.records import CatalogState
from sos.catalog.store.environment import (
    Environment,
    begin,
    generation_directory,
    open_writer,
    read_pointer,
)
from sos.catalog.store.reading.views import View
from sos.catalog.store.writing.blob_writer import BlobRowWriter
from sos.catalog.store.writing.writer import RowWriter
from sos.shared.lifecycle_rule import DAY_MS

KEYS_PER_PREFIX: Final = 1000
_ROWS_PER_COMMIT: Final = 500_000  # A transaction keeps its pages in memory.
_BODIES_PER_COMMIT: Final = 100_000
_ROW_BYTES_MAX: Final = 256


def key_of(number: int) -> str:
    """Return the key of an object. Keys sort in the order of their numbers."""
    return f"p{number // KEYS_PER_PREFIX:05d}/{number % KEYS_PER_PREFIX:03d}"


def fill(catalog: Path, bucket: str, count: int) -> None:
    """Copy the empty object ``key_of(0)`` until the bucket has ``count`` objects.

    That object must be the only one in the catalog. Checksums, counters and the record sum stay
    correct, but the log does not have the objects, so the node must be the only member.
    """
    path = generation_directory(catalog, read_pointer(catalog))
    with closing(open_writer(path, expected_bytes=count * _ROW_BYTES_MAX)) as environment:
        with View(begin(environment), 0) as view:
            state, record = view.state(), view.bucket(bucket)
            assert record is not None
            template = view.object(record.bucket_id, key_of(0))
        assert template is not None
        assert (state.object_count, template.blob) == (1, None)
        body, prefix = records.encode_object(template), keys.root_node(record.bucket_id)
        row_keys = (prefix + key_of(number).encode() for number in range(1, count))
        while batch := list(islice(row_keys, _ROWS_PER_COMMIT)):
            _append(environment, state, bucket, batch, body)
        environment.sync(True)


def fill_with_bodies(catalog: Path, bucket: str, count: int, data: bytes) -> None:
    """Like ``fill``, but slower, for an object that holds ``data``. Each copy has its own body."""
    path = generation_directory(catalog, read_pointer(catalog))
    expected_bytes = 4 * count * (_ROW_BYTES_MAX + len(data))
    with closing(open_writer(path, expected_bytes=expected_bytes)) as environment:
        for first in range(1, count, _BODIES_PER_COMMIT):
            with View(begin(environment), 0) as view:
                state = view.state()
            with environment.begin(write=True) as transaction:
                numbers = range(first, min(count, first + _BODIES_PER_COMMIT))
                _add_with_bodies(RowWriter(transaction, state), bucket, numbers, data)
        environment.sync(True)


def fill_versions(catalog: Path, bucket: str, key: str, count: int) -> None:
    """Copy the only version of the empty object ``key`` until it has ``count`` versions.

    The copies are a week old. They take the version numbers just below the original's.
    """
    path = generation_directory(catalog, read_pointer(catalog))
    with closing(open_writer(path, expected_bytes=4 * count * _ROW_BYTES_MAX)) as environment:
        with View(begin(environment), 0) as view:
            state = view.state()
        with environment.begin(write=True) as transaction:
            _add_versions(RowWriter(transaction, state), bucket, key, count - 1)
        environment.sync(True)


def _add_versions(writer: RowWriter, bucket: str, key: str, added: int) -> None:
    handlers = writer.handlers()
    record = writer.bucket(bucket)
    assert record is not None
    current = writer.object(record.bucket_id, key)
    assert current is not None
    assert (current.blob, current.older) == (None, 0)
    assert current.number > added, "the log is too short for so many versions"
    old = replace(current, modified_ms=current.modified_ms - 7 * DAY_MS)
    for number in range(current.number - added, current.number):
        handlers[AddVersionRow](AddVersionRow(record.bucket_id, key, replace(old, number=number)))
    handlers[PutObjectRow](PutObjectRow(record.bucket_id, key, replace(current, older=added), True))
    handlers[PutBucket](PutBucket(replace(record, version_count=record.version_count + added)))
    writer.finish()


def _add_with_bodies(writer: RowWriter, bucket: str, numbers: range, data: bytes) -> None:
    handlers = {**writer.handlers(), **BlobRowWriter(writer).handlers()}
    record = writer.bucket(bucket)
    assert record is not None
    template = writer.object(record.bucket_id, key_of(0))
    assert template is not None
    assert template.blob is not None
    for number in numbers:
        blob = BlobId(template.blob[:8] + number.to_bytes(8, "big"))
        handlers[AddInline](AddInline(blob, data))
        row = PutObjectRow(record.bucket_id, key_of(number), replace(template, blob=blob), False)
        handlers[PutObjectRow](row)
    counted = replace(record, object_count=numbers.stop, size_bytes=numbers.stop * len(data))
    handlers[PutBucket](PutBucket(counted))
    writer.finish()


def _append(
    environment: Environment, state: CatalogState, bucket: str, row_keys: list[bytes], body: bytes
) -> None:
    """Add objects in one transaction. Their keys must sort after those of all other objects."""
    with environment.begin(write=True) as transaction:
        # LMDB appends without a search, but only after the last row of the last table.
        cursor = transaction.cursor()
        later_rows = list(cursor.iternext()) if cursor.set_range(row_keys[0]) else []
        for row_key, _ in later_rows:
            transaction.delete(row_key)
        checksums = [records.checksum(row_key, body) for row_key in row_keys]
        values: Iterator[bytes] = (
            checksum.to_bytes(records.CHECKSUM_BYTES, "big") + body for checksum in checksums
        )
        _, added = cursor.putmulti(zip(row_keys, values, strict=True), append=True)
        assert added == len(row_keys)
        cursor.putmulti(later_rows)
        state.record_sum += sum(checksums)
        writer = RowWriter(transaction, state)
        record = writer.bucket(bucket)
        assert record is not None
        counted = replace(record, object_count=record.object_count + added)
        writer.handlers()[PutBucket](PutBucket(counted))
        writer.finish()
