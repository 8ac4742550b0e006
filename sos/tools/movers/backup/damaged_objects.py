"""Finds the object versions, before-images and uploads that use damaged bodies.

Rows lead from an object to its bodies and not back, so each affected backup's rows are scanned. The
results and all intermediate sets are in a temporary database, since everything may be damaged.
"""

import json
import sqlite3
from collections.abc import AsyncIterator, Iterator
from typing import Final

from msgspec import Struct

from sos.base.names.snapshot_names import REPORTED_MAX
from sos.catalog.schema import keys, records, upload_records
from sos.catalog.schema.codec import decode_formation
from sos.catalog.schema.extents import extents_of
from sos.catalog.schema.mirroring.mirrors import destination_of
from sos.catalog.schema.model import BlobId, ObjectRecord
from sos.catalog.schema.snapshots.bucket_tasks import HIDDEN_PREFIX
from sos.catalog.schema.snapshots.history import ImageSpan
from sos.catalog.schema.snapshots.history_tables import IMAGE_LOG, IMAGES, SNAPSHOT_ORDER, image_id
from sos.s3.protocol.version_ids import version_id
from sos.tools.movers.backup.inventory import blob_of, body_rows
from sos.tools.movers.backup.manifest import Manifest
from sos.tools.movers.backup.repository import Repository
from sos.tools.movers.backup.runs import Row, read_rows

_BUCKET_END: Final = keys.PREFIX_BYTES + 8
_NODE_END: Final = keys.PREFIX_BYTES + keys.NODE_BYTES
_ID_END: Final = keys.PREFIX_BYTES + 16
_SCHEMA: Final = """
    CREATE TABLE bad_bodies (blob BLOB PRIMARY KEY) WITHOUT ROWID;
    CREATE TABLE bad_parts (upload BLOB, number INTEGER, PRIMARY KEY (upload, number));
    -- The bucket and the key, or the start of the key, that a hash in a row's key stands for.
    CREATE TABLE names (prefix BLOB PRIMARY KEY, bucket_id INTEGER, key BLOB);
    -- The damaged rows of IMAGES, by their keys in IMAGE_LOG.
    CREATE TABLE bad_images (log_key BLOB PRIMARY KEY, row_key BLOB, value BLOB);
    CREATE TABLE snapshots (row_key BLOB PRIMARY KEY, name TEXT) WITHOUT ROWID;
    CREATE TABLE findings (
        bucket TEXT, key BLOB, version TEXT, parts TEXT, snapshots TEXT, backup TEXT
    );
"""


class DamagedObject(Struct, frozen=True, kw_only=True):
    """A version that cannot be restored from ``backups``."""

    bucket: str
    key: str
    version_id: str | None  # None for an unfinished multipart upload.
    parts: list[int]  # The numbers of the damaged parts, if it has parts.
    backups: list[str]
    snapshots: list[str] | None  # For a before-image, the first snapshots that show it.


class DamagedObjects:
    """Collects damaged bodies, and then the objects that use them. Iteration yields the objects."""

    def __init__(self, database: sqlite3.Connection) -> None:
        self._database = database
        database.executescript(_SCHEMA)
        self.has_bodies = False

    def add_body(self, blob: BlobId) -> None:
        """Record a body that is missing or corrupt."""
        self._database.execute("INSERT OR IGNORE INTO bad_bodies VALUES (?)", (blob,))
        self.has_bodies = True

    async def search(self, repository: Repository, manifest: Manifest) -> int:
        """Collect a backup's damaged objects. Returns the number of its damaged bodies."""
        scan = _Scan(self._database, repository, manifest)
        count = 0
        async for rows in body_rows(repository, [manifest]):
            count += sum(scan.is_bad(blob_of(key)) for key, _ in rows)
        if count:
            await scan.run()
        return count

    def __iter__(self) -> Iterator[DamagedObject]:
        for bucket, key, version, parts, snapshots, backups in self._database.execute(
            "SELECT bucket, key, version, parts, snapshots, group_concat(DISTINCT backup)"
            " FROM findings GROUP BY 1, 2, 3, 4, 5 ORDER BY 1, 2, 3, 4, 5"
        ):
            yield DamagedObject(
                bucket=bucket,
                key=key.decode(),
                version_id=version,
                parts=json.loads(parts),
                backups=sorted(backups.split(",")),
                snapshots=json.loads(snapshots),
            )


class _Scan:
    """One pass over the tables of one backup. ``sos.catalog.schema.keys`` describes their keys."""

    def __init__(
        self, database: sqlite3.Connection, repository: Repository, manifest: Manifest
    ) -> None:
        self._database = database
        self._repository = repository
        self._manifest = manifest
        self._buckets: dict[int, str] = {}
        self._secret = b""

    def is_bad(self, blob: BlobId | None) -> bool:
        query = "SELECT 1 FROM bad_bodies WHERE blob = ?"
        return self._database.execute(query, (blob,)).fetchone() is not None

    async def run(self) -> None:
        async for row in self._rows(keys.FORMATION_KEY):
            self._secret = decode_formation(records.unseal(*row)).token_secret
        async for row in self._rows(keys.BUCKET):
            bucket = records.decode_bucket(*row)
            self._buckets[bucket.bucket_id] = destination_of(bucket.name).removeprefix(
                HIDDEN_PREFIX
            )
        await self._find_parts()
        async for bucket_id, key, record in self._current_versions():
            self._check_version(bucket_id, key, record)
            if record.older:
                self._remember(keys.version_prefix(bucket_id, key), bucket_id, key)
        async for row in self._rows(keys.VERSION):
            if name := self._recall(row[0][: _BUCKET_END + keys.NODE_BYTES]):
                self._check_version(*name, records.decode_object(*row))
        async for row in self._rows(keys.UPLOAD):
            upload = upload_records.decode_upload(*row)
            if parts := self._bad_parts(upload.upload):
                self._report(upload.bucket_id, upload.key.encode(), None, parts)
        await self._check_images()

    async def _check_images(self) -> None:
        execute = self._database.execute
        execute("DELETE FROM bad_images")
        execute("DELETE FROM snapshots")
        async for row in self._rows(SNAPSHOT_ORDER.prefix):
            name = SNAPSHOT_ORDER.decode(*row).name
            execute("INSERT INTO snapshots VALUES (?, ?)", (row[0], name))
        async for row in self._rows(IMAGES.prefix):
            record = IMAGES.decode(*row)
            if self._bad_parts(record.manifest) if record.manifest else self.is_bad(record.blob):
                log_key = IMAGE_LOG.row_key(image_id(row[0]))
                execute("INSERT INTO bad_images VALUES (?, ?, ?)", (log_key, *row))
        query = "SELECT row_key, value FROM bad_images WHERE log_key = ?"
        async for log_key, value in self._rows(IMAGE_LOG.prefix):
            if row := execute(query, (log_key,)).fetchone():
                bucket_id = image_id(row[0])[0]
                span = IMAGE_LOG.decode(log_key, value)
                snapshots = self._snapshots(bucket_id, span)
                self._check_version(bucket_id, span.key.encode(), IMAGES.decode(*row), snapshots)

    def _snapshots(self, bucket_id: int, span: ImageSpan) -> list[str]:
        ends = [SNAPSHOT_ORDER.row_key((bucket_id, end, "")) for end in (span.since, span.until)]
        query = "SELECT name FROM snapshots WHERE row_key BETWEEN ? AND ? ORDER BY row_key LIMIT ?"
        return [name for (name,) in self._database.execute(query, (*ends, REPORTED_MAX))]

    async def _find_parts(self) -> None:
        database = self._database
        database.execute("DELETE FROM bad_parts")
        async for row_key, value in self._rows(keys.PART):
            part = upload_records.decode_part(row_key, value)
            if any(self.is_bad(extent.blob) for extent in extents_of(part)):
                upload = row_key[keys.PREFIX_BYTES : _ID_END]
                database.execute("INSERT INTO bad_parts VALUES (?, ?)", (upload, part.number))
        # A completed upload may leave out some of its parts.
        async for row_key, value in self._rows(keys.MANIFEST):
            upload = row_key[keys.PREFIX_BYTES :]
            if parts := self._bad_parts(upload):
                unused = set(parts) - set(upload_records.decode_manifest(row_key, value).numbers)
                query = "DELETE FROM bad_parts WHERE upload = ? AND number = ?"
                database.executemany(query, [(upload, number) for number in unused])

    async def _current_versions(self) -> AsyncIterator[tuple[int, bytes, ObjectRecord]]:
        async for row_key, value in self._rows(keys.OBJECT):
            bucket_id = int.from_bytes(row_key[keys.PREFIX_BYTES : _BUCKET_END], "big")
            piece = row_key[_BUCKET_END:]
            if len(piece) == keys.POINTER_BYTES:
                self._remember_node(bucket_id, piece[:-1])
            else:
                yield bucket_id, piece, records.decode_object(row_key, value)
        # A key has at most three pieces, so one more pass finds all remaining pointers.
        async for row_key, _ in self._rows(keys.OBJECT_DEEP):
            piece = row_key[_NODE_END:]
            if len(piece) == keys.POINTER_BYTES and (node := self._recall(row_key[:_NODE_END])):
                self._remember_node(node[0], node[1] + piece[:-1])
        async for row_key, value in self._rows(keys.OBJECT_DEEP):
            piece = row_key[_NODE_END:]
            if len(piece) < keys.POINTER_BYTES and (node := self._recall(row_key[:_NODE_END])):
                yield node[0], node[1] + piece, records.decode_object(row_key, value)

    def _check_version(
        self, bucket_id: int, key: bytes, record: ObjectRecord, snapshots: list[str] | None = None
    ) -> None:
        parts = self._bad_parts(record.manifest) if record.manifest else []
        if parts or self.is_bad(record.blob):
            self._report(bucket_id, key, version_id(self._secret, record.version), parts, snapshots)

    def _bad_parts(self, upload: bytes) -> list[int]:
        query = "SELECT number FROM bad_parts WHERE upload = ? ORDER BY number"
        return [number for (number,) in self._database.execute(query, (upload,))]

    def _report(
        self,
        bucket_id: int,
        key: bytes,
        version: str | None,
        parts: list[int],
        snapshots: list[str] | None = None,
    ) -> None:
        # A backup can hold rows of a deleted bucket, because the catalog removes them gradually.
        if bucket := self._buckets.get(bucket_id):
            lists = json.dumps(parts), json.dumps(snapshots)
            finding = (bucket, key, version, *lists, self._manifest.backup_id)
            self._database.execute("INSERT INTO findings VALUES (?, ?, ?, ?, ?, ?)", finding)

    def _remember_node(self, bucket_id: int, lead: bytes) -> None:
        self._remember(keys.deep_node(bucket_id, lead), bucket_id, lead)

    def _remember(self, prefix: bytes, bucket_id: int, key: bytes) -> None:
        query = "INSERT OR IGNORE INTO names VALUES (?, ?, ?)"
        self._database.execute(query, (prefix, bucket_id, key))

    def _recall(self, prefix: bytes) -> tuple[int, bytes] | None:
        query = "SELECT bucket_id, key FROM names WHERE prefix = ?"
        found: tuple[int, bytes] | None = self._database.execute(query, (prefix,)).fetchone()
        return found

    def _rows(self, prefix: bytes) -> AsyncIterator[Row]:
        return read_rows(self._repository, self._manifest, prefix, keys.successor(prefix))
