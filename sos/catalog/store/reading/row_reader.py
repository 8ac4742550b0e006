"""Point lookups in one LMDB transaction, shared by read views and the writer."""

from collections.abc import Callable, Iterator
from functools import partial
from itertools import islice

from sos.base.errors import Corruption
from sos.base.features import LEVEL_BASE, LEVEL_QUOTAS, LEVEL_SAFE_DEFAULTS
from sos.base.limits import PARTS_MAX
from sos.base.packing import PackingError
from sos.catalog.schema import keys, records, upload_records
from sos.catalog.schema.backups import BackupState, LifecyclePause
from sos.catalog.schema.codec import decode_formation, decode_member_list, decode_result
from sos.catalog.schema.feed.change_tables import event_position, events_prefix
from sos.catalog.schema.feed.changes import EventPosition
from sos.catalog.schema.mirroring.mirrors import STAGING_PREFIX
from sos.catalog.schema.model import (
    AccessKeyId,
    AccessKeyRecord,
    AccountRecord,
    BlobId,
    BlobRecord,
    BucketRecord,
    BucketSetting,
    FinishedUpload,
    FormationRecord,
    Manifest,
    Member,
    NodeId,
    ObjectRecord,
    PartRecord,
    Quota,
    Removal,
    RequestId,
    Switch,
    UploadId,
    UploadRecord,
    VersionNumber,
)
from sos.catalog.schema.records import unseal
from sos.catalog.schema.replicas.holder_sets import HOLDER_INDEX, HolderIndexState
from sos.catalog.schema.results import BucketUsage, MemberList, MemberReplicas, SavedResult
from sos.catalog.schema.snapshots.bucket_tasks import HIDDEN_PREFIX
from sos.catalog.schema.snapshots.history import KeyHistory
from sos.catalog.schema.snapshots.history_tables import IMAGE_KEYS, decode_key_history
from sos.catalog.schema.tables import (
    ACCOUNTS,
    BACKUPS,
    BUCKET_PART_BYTES,
    LIFECYCLE_PAUSES,
    MANIFESTS,
    PARTS,
    Table,
)
from sos.catalog.store.environment import (
    Transaction,
)
from sos.catalog.store.listing.list_objects import rows_from, visible_rows
from sos.catalog.store.reading.past_rows import image_row
from sos.catalog.store.reading.seek import check_absent, key_before, rows_of, seek


class RowReader:
    """Point lookups in one transaction. A record with an invalid checksum raises Corruption."""

    def __init__(self, transaction: Transaction) -> None:
        self.transaction = transaction
        self._get = transaction.get

    def read_value(self, row_key: bytes) -> bytes | None:
        """Return a row's unverified value, or None if it is provably absent. Raises: Corruption."""
        value = self._get(row_key)
        if value is None:
            check_absent(self.transaction, row_key)
        return value

    def read_row[Value](
        self, row_key: bytes, decode: Callable[[bytes, bytes], Value]
    ) -> Value | None:
        """Return a decoded row, or None if it is provably absent. Raises: Corruption."""
        value = self._get(row_key)
        if value is None:
            check_absent(self.transaction, row_key)
            return None
        return decode(row_key, value)

    def _unchecked_row[Value](
        self, row_key: bytes, decode: Callable[[bytes, bytes], Value]
    ) -> Value | None:
        """Like ``read_row``, but trust an absence. Proving it for each new id costs too much."""
        value = self._get(row_key)
        return None if value is None else decode(row_key, value)

    def require_row[Value](self, row_key: bytes, decode: Callable[[bytes, bytes], Value]) -> Value:
        row = self.read_row(row_key, decode)
        if row is None:
            raise Corruption(f"{keys.describe(row_key)}: missing")
        return row

    def get[Key, Record](self, table: Table[Key, Record], key: Key) -> Record | None:
        """Return a row of a declared table."""
        return self.read_row(table.row_key(key), table.decode)

    def has_rows(self, prefix: bytes) -> bool:
        """Return whether any database key starts with ``prefix``. Raises: Corruption."""
        return next(self.scan_rows(prefix, prefix), None) is not None

    def has_manifest(self, upload: UploadId) -> bool:
        """Return whether an upload has a manifest, which is deleted after its last part."""
        return self.read_value(keys.manifest_key(upload)) is not None

    def has_all_parts(self, upload: UploadId) -> bool:
        """Return whether an upload has a manifest, and the release of its parts has not begun."""
        return self.has_manifest(upload) and self.read_value(keys.releasing_key(upload)) is None

    def scan_rows(self, table: bytes, start: bytes) -> Iterator[tuple[bytes, bytes]]:
        """Yield the (database key, value) pairs of a table, beginning at ``start``."""
        return rows_of(self.transaction, table, start)

    def row_before(self, table: bytes, end: bytes) -> tuple[bytes, bytes] | None:
        """Return the last row before ``end``, if its database key begins with ``table``."""
        row_key = key_before(self.transaction, end)
        value = self.read_value(row_key) if row_key.startswith(table) else None
        return None if value is None else (row_key, value)

    def bucket(self, name: str) -> BucketRecord | None:
        """Return the bucket with this name."""
        return self.read_row(keys.bucket_key(name), records.decode_bucket)

    def usage(self, bucket: BucketRecord) -> BucketUsage:
        """Return the counters and the quota of a bucket, with at most three lookups."""
        has_uploads = bucket.upload_count > 0
        parts = self.get(BUCKET_PART_BYTES, bucket.bucket_id) if has_uploads else None
        return BucketUsage(
            object_count=bucket.object_count,
            size_bytes=bucket.size_bytes,
            version_count=bucket.version_count,
            upload_count=bucket.upload_count,
            part_bytes=0 if parts is None else parts.size_bytes,
            is_counting=has_uploads
            and (self.level() < LEVEL_QUOTAS or self.backfill_position() is not None),
            quota=bucket.quota or Quota(),
            snapshot_count=bucket.history.snapshot_count if bucket.history else 0,
            retained_bytes=bucket.history.retained_bytes if bucket.history else 0,
        )

    def backfill_position(self) -> tuple[UploadId, int] | None:
        """Return the upload and number of the last counted part, or None if no backfill runs."""
        row = self.read_row(keys.COUNTING_KEY, records.decode_number_and_bytes)
        return None if row is None else (UploadId(row[1]), row[0])

    def object(self, bucket_id: int, key: str) -> ObjectRecord | None:
        """Return the current version of ``key``."""
        return self.read_row(keys.object_key(bucket_id, key.encode()), records.decode_object)

    def visible_object(self, bucket: BucketRecord, key: str) -> ObjectRecord | None:
        """Return the current version as readers see it, through the bucket's switch."""
        switch = bucket.switch
        if switch is None or not key.startswith(switch.prefix):
            return self.object(bucket.bucket_id, key)
        return self._version_at(bucket.bucket_id, key, switch.number)

    def object_at(self, bucket_id: int, key: str, number: int) -> ObjectRecord | None:
        """Return the object at a number that history keeps. It is never a delete marker."""
        record = self._version_at(bucket_id, key, number)
        return None if record is None or record.is_marker else record

    def _version_at(self, bucket_id: int, key: str, number: int) -> ObjectRecord | None:
        history = self.key_history(bucket_id, key)
        if number < history.created:
            return None
        if history.newest <= number:
            return self.object(bucket_id, key)
        row = image_row(self.transaction.cursor(), bucket_id, key.encode(), number)
        record = records.decode_object(*row)
        # The before-image of a key that did not exist is a marker with commit index 0.
        return record if record.commit_index else None

    def objects_at(
        self, bucket_id: int, number: int, prefix: str = "", after: str = ""
    ) -> Iterator[tuple[str, ObjectRecord | None]]:
        """Yield keys in order, each with its ``object_at``.

        Absent keys are yielded too, so that a caller can bound its work. They end the steps of a
        fork, so below ``LEVEL_SAFE_DEFAULTS`` none is skipped.
        """
        start = max(prefix.encode(), after.encode() + b"\0")
        rows = visible_rows(
            self.transaction,
            bucket_id,
            prefix.encode(),
            start,
            Switch("", number),
            objects_only=self.level() >= LEVEL_SAFE_DEFAULTS,
        )
        for key, row_key, value in rows:
            if records.is_marker_row(value):
                unseal(row_key, value)
                record = None
            else:
                record = records.decode_object(row_key, value)
            yield key.decode(), record

    def key_history(self, bucket_id: int, key: str) -> KeyHistory:
        """Return the numbers of the before-images of ``key``."""
        row_key = keys.tree_key(IMAGE_KEYS, bucket_id, key.encode())
        return self.read_row(row_key, decode_key_history) or KeyHistory()

    def setting(self, bucket_id: int, setting: BucketSetting) -> bytes | None:
        """Return a configuration document of a bucket."""
        return self.read_row(keys.setting_key(bucket_id, setting), records.decode_setting)

    def older_version(self, bucket_id: int, key: str, order: int) -> ObjectRecord | None:
        """Return the noncurrent version with this order."""
        return self.read_row(
            keys.version_key(bucket_id, key.encode(), order), records.decode_object
        )

    def older_versions(self, bucket_id: int, key: str) -> Iterator[ObjectRecord]:
        """Yield all noncurrent versions, newest first."""
        table = keys.version_prefix(bucket_id, key.encode())
        for row_key, value in self.scan_rows(table, table):
            yield records.decode_object(row_key, value)

    def newer_versions(
        self, bucket_id: int, key: str, order: int, limit: int
    ) -> tuple[int, ObjectRecord | None]:
        """Count the newer noncurrent versions up to ``limit``. Also return the oldest of them."""
        table = keys.version_prefix(bucket_id, key.encode())
        cursor = self.transaction.cursor()
        if not seek(cursor, keys.version_key(bucket_id, key.encode(), order)):
            return 0, None
        count = 0
        nearest: ObjectRecord | None = None
        while count < limit and cursor.prev():
            unseal(cursor.key(), cursor.value())
            if not cursor.key().startswith(table):
                break
            if nearest is None:
                nearest = records.decode_object(cursor.key(), cursor.value())
            count += 1
        return count, nearest

    def version(self, bucket_id: int, key: str, version: VersionNumber) -> ObjectRecord | None:
        """Return a current or noncurrent version by its number."""
        return self._version_of(self.object(bucket_id, key), bucket_id, key, version)

    def visible_version(
        self, bucket: BucketRecord, key: str, version: VersionNumber
    ) -> ObjectRecord | None:
        """Like ``version``, but without what the bucket's running switch has changed."""
        return self._version_of(self.visible_object(bucket, key), bucket.bucket_id, key, version)

    def _version_of(
        self, current: ObjectRecord | None, bucket_id: int, key: str, version: VersionNumber
    ) -> ObjectRecord | None:
        if current is None or current.version == version:
            return current
        order = version or current.null_order
        return self.older_version(bucket_id, key, order) if order else None

    def upload(self, upload: UploadId) -> UploadRecord | None:
        """Return a multipart upload that is in progress."""
        return self.read_row(keys.upload_key(upload), upload_records.decode_upload)

    def finished_upload(self, upload: UploadId) -> FinishedUpload | None:
        """Return the outcome of a finished upload, which is kept for a day."""
        return self.read_row(
            keys.finished_upload_key(upload), upload_records.decode_finished_upload
        )

    def uploads_of_bucket(self, bucket_id: int) -> Iterator[tuple[bytes, UploadId]]:
        """Yield the key and id of each upload in progress, sorted by key."""
        for key, row_key, value in rows_from(self.transaction, bucket_id, b"", keys.UPLOADS):
            for upload in upload_records.each_upload_of(row_key, value):
                yield key, upload

    def part(self, upload: UploadId, number: int) -> PartRecord | None:
        """Return one part of an upload or of a multipart object."""
        return self.get(PARTS, (upload, number))

    def parts(
        self, upload: UploadId, after: int = 0, limit: int = PARTS_MAX
    ) -> dict[int, PartRecord]:
        """Return up to ``limit`` parts with numbers above ``after``, in order."""
        table = keys.part_prefix(upload)
        found: dict[int, PartRecord] = {}
        for row_key, value in self.scan_rows(
            table, keys.part_key(upload, min(after, PARTS_MAX) + 1)
        ):
            if len(found) >= limit:
                break
            record = upload_records.decode_part(row_key, value)
            found[record.number] = record
        return found

    def manifest(self, upload: UploadId) -> Manifest:
        """Return the manifest of a multipart object. Raises: Corruption if it is missing."""
        return self.require_row(MANIFESTS.row_key(upload), MANIFESTS.decode)

    def blob(self, blob: BlobId) -> BlobRecord | None:
        """Return a referenced blob, whether it is inline or stored in files."""
        record = self._unchecked_row(keys.blob_key(blob), records.decode_blob)
        if record is not None:
            return record
        row = self.inline_row(blob)
        if row is None:
            check_absent(self.transaction, keys.blob_key(blob))
            check_absent(self.transaction, keys.inline_key(blob))
            return None
        count, data = records.decode_inline(*row)
        return BlobRecord(
            blob=blob, size_bytes=len(data), crc64=b"", reference_count=count, inline=True
        )

    def blob_file(self, blob: BlobId) -> BlobRecord | None:
        """Return a blob that is stored in files. A corrupt inline body cannot make this fail."""
        return self.read_row(keys.blob_key(blob), records.decode_blob)

    def is_taken(self, blob: BlobId) -> bool:
        """Return whether an inline or file blob has this id. An absence is not verified."""
        return self._get(keys.blob_key(blob)) is not None or self.inline_row(blob) is not None

    def has_blob_file(self, blob: BlobId) -> bool:
        """Return whether ``blob`` is referenced and stored in files, without decoding its row."""
        return self.read_value(keys.blob_key(blob)) is not None

    def inline_body(self, blob: BlobId) -> bytes | None:
        """Return the bytes of an inline blob."""
        row = self.inline_row(blob)
        return None if row is None else records.decode_inline(*row)[1]

    def is_inline_body_shared(self, blob: BlobId) -> bool:
        """Return whether an inline blob has several references, counting those of history."""
        row = self.inline_row(blob)
        return row is not None and records.decode_inline(*row)[0] > 1

    def inline_row(self, blob: BlobId) -> tuple[bytes, bytes] | None:
        """Return the (database key, value) of an inline body.

        The key can end with the last bytes of the body.
        """
        start = keys.inline_key(blob)
        cursor = self.transaction.cursor()
        if not cursor.set_range(start):
            return None
        row_key = cursor.key()
        return (row_key, cursor.value()) if row_key.startswith(start) else None

    def stored(self, row_key: bytes) -> bytes | None:
        """Return a row's unverified value. An absence is not verified either."""
        return self._get(row_key)

    def holders(self, blob: BlobId) -> tuple[NodeId, ...]:
        """Return the nodes that hold a replica, sorted by name. Non-members are included."""
        record = self.blob_file(blob)
        return () if record is None else record.holders

    def holder_index(self) -> HolderIndexState | None:
        """Return the state of the index of blobs by holder set, or None if there is no index."""
        return self.get(HOLDER_INDEX, None)

    def discarded_lists(self) -> tuple[NodeId, ...]:
        """Return the nodes whose missing-replica rows are void and are still being deleted."""
        return tuple(self.read_row(keys.DROPPING_KEY, records.decode_nodes) or ())

    def was_forgotten(self, blob: BlobId) -> bool:
        """Return whether a blob was forgotten. An id below the GC watermark may yield False."""
        return self._unchecked_row(keys.tombstone_key(blob), records.decode_tombstone) is not None

    def backups(self) -> BackupState:
        """Return the GC holds and the last backup."""
        return self.get(BACKUPS, None) or BackupState()

    def hold_index(self) -> int | None:
        """Return the index of the oldest GC hold. No hold keeps a blob forgotten before it."""
        return min((hold.index for hold in self.backups().holds), default=None)

    def paused_buckets(self, *, after: str = "", limit: int) -> list[tuple[str, LifecyclePause]]:
        """Return the buckets after the name ``after`` that have a lifecycle pause of their own."""
        rows = self.scan_rows(LIFECYCLE_PAUSES.prefix, LIFECYCLE_PAUSES.row_key(after) + b"\0")
        return [
            (row_key[keys.PREFIX_BYTES :].decode(), LIFECYCLE_PAUSES.decode(row_key, stored))
            for row_key, stored in islice(rows, limit)
        ]

    def event_positions(self, bucket_id: int, limit: int) -> list[EventPosition]:
        """Return the positions of a bucket's oldest event rows, including expired ones."""
        table = events_prefix(bucket_id)
        positions = []
        for row_key, stored in islice(self.scan_rows(table, table), limit):
            unseal(row_key, stored)  # Callers delete what the key names, so verify it.
            positions.append(event_position(row_key))
        return positions

    def access_key(self, access_key: AccessKeyId) -> AccessKeyRecord | None:
        """Return the access key with this id, even if it is revoked."""
        return self.read_row(keys.access_key_key(access_key), records.decode_access_key)

    def formation(self) -> FormationRecord:
        """Return the record that the cluster was formed with."""
        body = self.require_row(keys.FORMATION_KEY, unseal)
        try:
            return decode_formation(body)
        except PackingError as error:
            raise Corruption(f"{keys.describe(keys.FORMATION_KEY)}: {error}") from error

    def root_key(self) -> AccessKeyRecord:
        """Return the current root key, whether or not it has been revoked."""
        rotated = self.read_row(keys.ROOT_KEY, records.decode_root)
        access_key = rotated or self.formation().root_access_key
        return self.require_row(keys.access_key_key(access_key), records.decode_access_key)

    def account(self, number: str) -> AccountRecord | None:
        """Return the account with this ``account_number``. The root account has no record."""
        return self.get(ACCOUNTS, number)

    def member_list(self) -> MemberList:
        """Return the current member list, and the index of the entry that set it."""
        index, payload = self.require_row(keys.MEMBERS_KEY, records.decode_number_and_bytes)
        try:
            epoch, members = decode_member_list(payload)
        except PackingError as error:
            raise Corruption(f"{keys.describe(keys.MEMBERS_KEY)}: {error}") from error
        return MemberList(index=index, members=members, epoch=epoch)

    def buckets(self, *, after: str = "", limit: int | None = None) -> list[BucketRecord]:
        """Return the buckets after the name ``after`` in byte order, without hidden ones."""
        rows = self.scan_rows(keys.BUCKET, keys.BUCKET + after.encode() + b"\x00")
        hidden = (HIDDEN_PREFIX, STAGING_PREFIX)
        buckets = (records.decode_bucket(*row) for row in rows)
        return list(
            islice((bucket for bucket in buckets if not bucket.name.startswith(hidden)), limit)
        )

    def level(self) -> int:
        """Return the highest feature level that was ever applied (``sos.base.features``)."""
        return self.read_row(keys.LEVEL_KEY, records.decode_level) or LEVEL_BASE

    def members(self) -> tuple[Member, ...]:
        """Return the current members, including storage nodes."""
        return self.member_list().members

    def removals(self) -> tuple[Removal, ...]:
        """Return the most recently removed incarnations, newest last."""
        return self.read_row(keys.REMOVED_KEY, records.decode_removals) or ()

    def member_replicas(self, node: NodeId) -> MemberReplicas | None:
        """Return a node's replica counters, or None for a non-member that never reported."""
        return self.read_row(keys.member_key(node), partial(records.decode_member, node))

    def report_sequence(self, node: NodeId) -> int:
        """Return the sequence number of the node's last accepted report, or 0."""
        copies = self.member_replicas(node)
        return 0 if copies is None else copies.report_sequence

    def invocation(self, fingerprint: bytes) -> SavedResult | None:
        """Return the saved result of a client's call. It may have expired."""
        row = self.read_row(keys.invocation_key(fingerprint), records.decode_number_and_bytes)
        return None if row is None else SavedResult(decode_result(row[1]), expires_ms=row[0])

    def has_invocation(self, prefix: bytes) -> bool:
        """Return whether a result is saved under any fingerprint that starts with ``prefix``."""
        start = keys.invocation_key(prefix)
        return next(self.scan_rows(start, start), None) is not None

    def stored_result(self, request_id: RequestId) -> bytes | None:
        """Return the encoded result that is stored under a request id."""
        row_key = keys.request_key(request_id)
        value = self._get(row_key)  # As in ``_unchecked_row``, an absence is trusted.
        return None if value is None else records.decode_number_and_bytes(row_key, value)[1]
