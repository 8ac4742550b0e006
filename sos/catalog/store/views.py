"""Read views: the catalog at one moment, over one LMDB transaction.

``RowReader`` holds the point lookups; the writer's batch and the readers' ``View`` share them. A view must not
live across an await: it pins old pages.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Set
from dataclasses import replace
from functools import partial
from itertools import islice
from types import TracebackType
from typing import Final, TypeVar

from sos.base.errors import BadRow, Corruption
from sos.base.features import FIRST
from sos.base.limits import PARTS_MAX
from sos.base.packing import PackingError
from sos.catalog.schema import keys, records, upload_records
from sos.catalog.schema.codec import decode_formation, decode_member_list, decode_result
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
    Removal,
    RequestId,
    UploadId,
    UploadRecord,
    VersionNumber,
)
from sos.catalog.schema.records import SUM_MODULUS, State, record_hash, unseal
from sos.catalog.schema.results import (
    Counters,
    Digests,
    ForgottenBlob,
    KeyPage,
    MemberCopies,
    MemberList,
    OwedBlob,
    SavedResult,
    UploadPage,
    VersionPage,
    VersionPosition,
)
from sos.catalog.store.environment import (
    Environment,
    LmdbError,
    Transaction,
    begin,
    meaning_of,
)
from sos.catalog.store.list_objects import list_keys, rows_from
from sos.catalog.store.list_uploads import list_uploads
from sos.catalog.store.list_versions import list_versions
from sos.catalog.store.seek import check_absent, check_row, rows_of, seek

_Value = TypeVar("_Value")
_ID_BYTES: Final = 16


class RowReader:
    """Point lookups in one transaction. Raises: Corruption for a record that fails its checksum."""

    def __init__(self, transaction: Transaction) -> None:
        self._transaction = transaction
        self._get = transaction.get

    def _value(self, row_key: bytes) -> bytes | None:
        """What is stored, unchecked; None is certain. Raises: Corruption."""
        value = self._get(row_key)
        if value is None:
            check_absent(self._transaction, row_key)
        return value

    def _row(self, row_key: bytes, decode: Callable[[bytes, bytes], _Value]) -> _Value | None:
        value = self._value(row_key)
        return None if value is None else decode(row_key, value)

    def _new_row(self, row_key: bytes, decode: Callable[[bytes, bytes], _Value]) -> _Value | None:
        """As ``_row``, where None is the rule and costs too much to check: for the ids that each write brings."""
        value = self._get(row_key)
        return None if value is None else decode(row_key, value)

    def _need(self, row_key: bytes, decode: Callable[[bytes, bytes], _Value]) -> _Value:
        row = self._row(row_key, decode)
        if row is None:
            raise Corruption(f"{keys.describe(row_key)}: missing")
        return row

    def has_manifest(self, upload: UploadId) -> bool:
        """Whether an object consists of the parts of this upload; it is the last that goes with them."""
        return self._value(keys.manifest_key(upload)) is not None

    def _rows(self, table: bytes, start: bytes) -> Iterator[tuple[bytes, bytes]]:
        """(database key, value) of a table from ``start`` on."""
        return rows_of(self._transaction, table, start)

    def bucket(self, name: str) -> BucketRecord | None:
        """The bucket of this name."""
        return self._row(keys.bucket_key(name), records.decode_bucket)

    def object(self, bucket_id: int, key: str) -> ObjectRecord | None:
        """The current version of ``key``."""
        return self._row(keys.object_key(bucket_id, key.encode()), records.decode_object)

    def setting(self, bucket_id: int, setting: BucketSetting) -> bytes | None:
        """A configuration document of a bucket."""
        return self._row(keys.setting_key(bucket_id, setting), records.decode_setting)

    def older_version(self, bucket_id: int, key: str, order: int) -> ObjectRecord | None:
        """The noncurrent version of this order."""
        return self._row(keys.version_key(bucket_id, key.encode(), order), records.decode_object)

    def older_versions(self, bucket_id: int, key: str) -> Iterator[ObjectRecord]:
        """All noncurrent versions, the newest first."""
        table = keys.version_prefix(bucket_id, key.encode())
        for row_key, value in self._rows(table, table):
            yield records.decode_object(row_key, value)

    def newer_versions(
        self, bucket_id: int, key: str, order: int, limit: int
    ) -> tuple[int, ObjectRecord | None]:
        """How many noncurrent versions are newer than this one, counted up to ``limit``, and the nearest of them."""
        table = keys.version_prefix(bucket_id, key.encode())
        cursor = self._transaction.cursor()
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
        """A version by its number, current or not."""
        current = self.object(bucket_id, key)
        if current is None or current.version == version:
            return current
        order = version or current.null_order
        return self.older_version(bucket_id, key, order) if order else None

    def upload(self, upload: UploadId) -> UploadRecord | None:
        """A multipart upload in progress."""
        return self._row(keys.upload_key(upload), upload_records.decode_upload)

    def finished_upload(self, upload: UploadId) -> FinishedUpload | None:
        """What became of an upload, for a day."""
        return self._row(keys.finished_upload_key(upload), upload_records.decode_finished_upload)

    def uploads_of_bucket(self, bucket_id: int) -> Iterator[tuple[bytes, UploadId]]:
        """Each upload in progress behind its key, by key."""
        for key, row_key, value in rows_from(self._transaction, bucket_id, b"", keys.UPLOADS):
            for upload in upload_records.each_upload_of(row_key, value):
                yield key, upload

    def part(self, upload: UploadId, number: int) -> PartRecord | None:
        """One part of an upload or of the object that it became."""
        return self._row(keys.part_key(upload, number), upload_records.decode_part)

    def parts(
        self, upload: UploadId, after: int = 0, limit: int = PARTS_MAX
    ) -> dict[int, PartRecord]:
        """Its parts by number, ascending, from the first above ``after``."""
        table = keys.part_prefix(upload)
        found: dict[int, PartRecord] = {}
        for row_key, value in self._rows(table, keys.part_key(upload, min(after, PARTS_MAX) + 1)):
            if len(found) >= limit:
                break
            record = upload_records.decode_part(row_key, value)
            found[record.number] = record
        return found

    def manifest(self, upload: UploadId) -> Manifest:
        """How the parts make the object. Raises: Corruption, if it is missing."""
        return self._need(keys.manifest_key(upload), upload_records.decode_manifest)

    def blob(self, blob: BlobId) -> BlobRecord | None:
        """A counted blob of either kind."""
        record = self._new_row(keys.blob_key(blob), records.decode_blob)
        if record is not None:
            return record
        row = self.inline_row(blob)
        if row is None:
            check_absent(self._transaction, keys.blob_key(blob))
            check_absent(self._transaction, keys.inline_key(blob))
            return None
        count, data = records.decode_inline(*row)
        return BlobRecord(
            blob=blob, size_bytes=len(data), crc64=b"", reference_count=count, inline=True
        )

    def blob_file(self, blob: BlobId) -> BlobRecord | None:
        """A counted blob in files. Who asks about a file asks here: a rotten small body does not stand in the way."""
        return self._row(keys.blob_key(blob), records.decode_blob)

    def is_taken(self, blob: BlobId) -> bool:
        """Whether a blob of either kind has this id, which a write brings; as ``_new_row``."""
        return self._get(keys.blob_key(blob)) is not None or self.inline_row(blob) is not None

    def has_blob_file(self, blob: BlobId) -> bool:
        """Whether ``blob`` is counted, and lies in files. The row is not read."""
        return self._value(keys.blob_key(blob)) is not None

    def inline_body(self, blob: BlobId) -> bytes | None:
        """The bytes of an inline blob."""
        row = self.inline_row(blob)
        return None if row is None else records.decode_inline(*row)[1]

    def inline_row(self, blob: BlobId) -> tuple[bytes, bytes] | None:
        """(database key, value) of an inline body: the key may end with the last bytes of it."""
        start = keys.inline_key(blob)
        cursor = self._transaction.cursor()
        if not cursor.set_range(start):
            return None
        row_key = cursor.key()
        return (row_key, cursor.value()) if row_key.startswith(start) else None

    def stored(self, row_key: bytes) -> bytes | None:
        """The value of a row, unchecked; None proves nothing."""
        return self._get(row_key)

    def holders(self, blob: BlobId) -> tuple[NodeId, ...]:
        """Nodes with a copy of a blob in files, in order of name, also such as are no members (any more)."""
        record = self.blob_file(blob)
        return () if record is None else record.holders

    def was_forgotten(self, blob: BlobId) -> bool:
        """Whether a blob in files was forgotten; known while the sweep floor lies below its id."""
        return self._new_row(keys.tombstone_key(blob), records.decode_tombstone) is not None

    def access_key(self, access_key: AccessKeyId) -> AccessKeyRecord | None:
        """The access key with this id, also a revoked one."""
        return self._row(keys.access_key_key(access_key), records.decode_access_key)

    def formation(self) -> FormationRecord:
        """What the cluster was formed with."""
        body = self._need(keys.FORMATION_KEY, unseal)
        try:
            return decode_formation(body)
        except PackingError as error:
            raise Corruption(f"{keys.describe(keys.FORMATION_KEY)}: {error}") from error

    def root_key(self) -> AccessKeyRecord:
        """The current root key, whether or not it has been revoked."""
        rotated = self._row(keys.ROOT_KEY, records.decode_root)
        access_key = rotated or self.formation().root_access_key
        return self._need(keys.access_key_key(access_key), records.decode_access_key)

    def account(self, number: str) -> AccountRecord | None:
        """The account with this number (``account_number``); the root account has no record."""
        return self._row(keys.account_key(number), records.decode_account)

    def member_list(self) -> MemberList:
        """The member list in force, and the index of the entry that set it."""
        index, payload = self._need(keys.MEMBERS_KEY, records.decode_number_and_bytes)
        try:
            epoch, members = decode_member_list(payload)
        except PackingError as error:
            raise Corruption(f"{keys.describe(keys.MEMBERS_KEY)}: {error}") from error
        return MemberList(index=index, members=members, epoch=epoch)

    def level(self) -> int:
        """The highest feature level that was ever applied (``sos.base.features``)."""
        return self._row(keys.LEVEL_KEY, records.decode_level) or FIRST

    def members(self) -> tuple[Member, ...]:
        """The voters of the list in force."""
        return self.member_list().members

    def removals(self) -> tuple[Removal, ...]:
        """The last incarnations that lists removed, the newest last."""
        return self._row(keys.REMOVED_KEY, records.decode_removals) or ()

    def member_copies(self, node: NodeId) -> MemberCopies | None:
        """What is known of a node's copies; None for a node that is no member and never reported."""
        return self._row(keys.member_key(node), partial(records.decode_member, node))

    def report_sequence(self, node: NodeId) -> int:
        """Of the node's last accepted report; 0 before the first."""
        copies = self.member_copies(node)
        return 0 if copies is None else copies.report_sequence

    def invocation(self, fingerprint: bytes) -> SavedResult | None:
        """The saved result of a client's call. It may have expired."""
        row = self._row(keys.invocation_key(fingerprint), records.decode_number_and_bytes)
        return None if row is None else SavedResult(decode_result(row[1]), expires_ms=row[0])

    def has_invocation(self, prefix: bytes) -> bool:
        """Whether a result is saved under any fingerprint that starts with ``prefix``."""
        start = keys.invocation_key(prefix)
        return next(self._rows(start, start), None) is not None

    def stored_result(self, request_id: RequestId) -> bytes | None:
        """The encoded result that is remembered under a request id."""
        remembered = self._new_row(keys.request_key(request_id), records.decode_number_and_bytes)
        return None if remembered is None else remembered[1]


class View(RowReader):
    """The catalog at one moment, for gateways and the core's own reads. Use as a context manager."""

    def __init__(self, transaction: Transaction, generation: int) -> None:
        super().__init__(transaction)
        self.generation = generation
        self._state: State = self._need(keys.STATE_KEY, _read_state)

    def __enter__(self) -> View:
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        """End the transaction. Raises: Corruption, Unavailable, in place of what LMDB raised inside."""
        self.close()
        if isinstance(error, LmdbError) and (meaning := meaning_of(error)) is not None:
            raise meaning from error

    def close(self) -> None:
        """End the transaction; again is no error."""
        self._transaction.abort()

    @property
    def applied_index(self) -> int:
        """Log index up to which this view holds everything."""
        return self._state.index

    @property
    def applied_term(self) -> int:
        """Term of the entry at ``applied_index``."""
        return self._state.term

    def state(self) -> State:
        """A copy of the row that every batch rewrites, for the writer to start from."""
        return replace(self._state)

    def format_version(self) -> int:
        """What wrote the environment."""
        return self._need(keys.FORMAT_KEY, records.decode_number_and_bytes)[0]

    def sweep_floor(self) -> int:
        """Uncommitted blobs whose id starts below it are swept, and never named any more."""
        return self._state.sweep_floor

    # --- lists ------------------------------------------------------------------------------------
    def buckets(self) -> list[BucketRecord]:
        """All buckets by name, in byte order."""
        return [records.decode_bucket(*row) for row in self._rows(keys.BUCKET, keys.BUCKET)]

    def access_keys(self, *, after: str = "", limit: int) -> list[AccessKeyRecord]:
        """Access keys by id, revoked ones too."""
        rows = self._rows(keys.ACCESS_KEY, keys.access_key_key(AccessKeyId(after)) + b"\0")
        return [records.decode_access_key(*row) for row in islice(rows, limit)]

    def accounts(self, *, after: str = "", limit: int) -> list[AccountRecord]:
        """Accounts by number, without the root one."""
        rows = self._rows(keys.ACCOUNT, keys.account_key(after) + b"\0")
        return [records.decode_account(*row) for row in islice(rows, limit)]

    def list_keys(
        self,
        bucket_id: int,
        *,
        prefix: str = "",
        delimiter: str = "",
        after: str = "",
        limit: int,
        is_inside: bool = False,
        ends_inside: bool = False,
    ) -> KeyPage:
        """The first ``limit`` entries greater than ``after`` (s3.md 6.1); empty parameters are absent ones.

        ``is_inside``, ``ends_inside``: of pages that end early, as ``pages.list_keys`` says.
        """
        return list_keys(
            self._transaction,
            bucket_id,
            prefix=prefix,
            delimiter=delimiter,
            after=after,
            limit=limit,
            is_inside=is_inside,
            ends_inside=ends_inside,
        )

    def list_versions(
        self,
        bucket_id: int,
        *,
        prefix: str = "",
        delimiter: str = "",
        after: VersionPosition | None = None,
        limit: int,
    ) -> VersionPage:
        """The first ``limit`` versions and common prefixes behind a position (s3.md 6.5)."""
        return list_versions(
            self._transaction,
            bucket_id,
            prefix=prefix,
            delimiter=delimiter,
            after=after,
            limit=limit,
        )

    def list_uploads(
        self,
        bucket_id: int,
        *,
        prefix: str = "",
        delimiter: str = "",
        after_key: str = "",
        after_upload: UploadId | None = None,
        limit: int,
    ) -> UploadPage:
        """The first ``limit`` uploads in progress greater than a position (s3.md 6.6).

        ``after_upload is None``: the position is behind all uploads of ``after_key``.
        """
        return list_uploads(
            self._transaction,
            bucket_id,
            prefix=prefix,
            delimiter=delimiter,
            after_key=after_key,
            after_upload=after_upload,
            limit=limit,
        )

    def blobs(self, after: bytes = b"", limit: int = 1000) -> list[BlobRecord]:
        """Blobs in files by id, from the first greater than ``after``; inline ones are not among them."""
        page: list[BlobRecord] = []
        for row_key, value in self._rows(keys.BLOB, keys.BLOB + _past(after)):
            if len(page) >= limit:
                break
            page.append(records.decode_blob(row_key, value))
        return page

    def last_blob(self) -> bytes:
        """The greatest id among ``blobs``, empty if there is none: where a walk ends while newer ones are named."""
        if not self._state.blob_count:
            return b""
        cursor = self._transaction.cursor()
        has_last = cursor.prev() if cursor.set_range(keys.INLINE) else cursor.last()
        if not has_last or not cursor.key().startswith(keys.BLOB):
            raise Corruption("the last row of blobs is missing")
        return records.decode_blob(cursor.key(), cursor.value()).blob

    def is_releasing(self) -> bool:
        """Whether parts or uploads wait for later entries to let go of them (docs/decisions/0044, 0113)."""
        tables = (keys.RELEASING, keys.ABANDONED)
        return any(next(self._rows(table, table), None) is not None for table in tables)

    def is_counted(self, node: NodeId, blob: BlobId) -> bool:
        """Whether ``blob`` stands among what ``node`` holds or owes. True also if there is nothing to count."""
        record = self.blob_file(blob)
        if record is None or node in record.holders:
            return True
        is_member = any(member.node == node for member in self.members())
        return not is_member or self.is_owed(node, blob)

    def is_owed(self, node: NodeId, blob: BlobId) -> bool:
        """Whether ``blob`` stands in the list of what ``node`` owes."""
        return self._row(keys.owed_key(node, blob), records.decode_owed) is not None

    def owed(self, node: NodeId, after: bytes = b"", limit: int = 1000) -> list[OwedBlob]:
        """Blobs of which ``node`` has no copy, by id, from the first greater than ``after``."""
        page: list[OwedBlob] = []
        table = keys.owed_prefix(node)
        for row_key, value in self._rows(table, table + _past(after)):
            if len(page) >= limit:
                break
            size_bytes = records.decode_owed(row_key, value)
            page.append(OwedBlob(blob=BlobId(row_key[-_ID_BYTES:]), size_bytes=size_bytes))
        return page

    def forgotten(
        self, after: ForgottenBlob | None = None, limit: int = 1000
    ) -> list[ForgottenBlob]:
        """Blobs whose files may be unlinked, in the order in which they were forgotten.

        A row stays for a million entries of the log; a node that was away longer finds the file by the sweep.
        """
        page: list[ForgottenBlob] = []
        start = keys.FORGOTTEN
        if after is not None:
            start = keys.forgotten_key(after.index, after.blob) + b"\x00"
        for row_key, value in self._rows(keys.FORGOTTEN, start):
            if len(page) >= limit:
                break
            unseal(row_key, value)
            index = int.from_bytes(row_key[keys.PREFIX_BYTES : -_ID_BYTES], "big")
            page.append(ForgottenBlob(index=index, blob=BlobId(row_key[-_ID_BYTES:])))
        return page

    # --- totals and digests -----------------------------------------------------------------------
    def counters(self) -> Counters:
        """Totals as they are kept with every write."""
        state = self._state
        return Counters(
            bucket_count=state.bucket_count,
            object_count=state.object_count,
            size_bytes=state.size_bytes,
            blob_count=state.blob_count,
            blob_bytes=state.blob_bytes,
            forgotten_count=state.forgotten_count,
            sweep_floor=state.sweep_floor,
        )

    def digests(self) -> Digests:
        """What members compare."""
        state = self._state
        kept = tuple(
            records.decode_number_and_bytes(row_key, value)
            for row_key, value in self._rows(keys.DIGEST, keys.DIGEST)
        )
        return Digests(
            applied_index=state.index,
            applied_term=state.term,
            chain=state.chain,
            record_sum=state.record_sum,
            kept=kept,
        )

    def check_ends(self) -> None:
        """Read the first row of every table. Raises: Corruption."""
        for table in keys.TABLES:
            start = bytes([table])
            row = next(self._rows(start, start), None)
            if row is not None:
                unseal(*row)

    def objects_of(
        self, bucket_id: int, blobs: Set[BlobId | UploadId], after: tuple[str, int], limit: int
    ) -> tuple[list[tuple[str, VersionNumber]], tuple[str, int] | None]:
        """Of the first ``limit`` versions behind ``after`` those whose bytes are one of ``blobs``, or the parts of one of
        these uploads; key and order of the last one looked at, None behind the end. The start is ``("", 0)``."""
        found = []
        for number, (key, record) in enumerate(self._versions_behind(bucket_id, *after), 1):
            if record.blob in blobs or record.manifest in blobs:
                found.append((key, record.version))
            if number == limit:
                return found, (key, record.order)
        return found, None

    def _versions_behind(
        self, bucket_id: int, after: str, order: int
    ) -> Iterator[tuple[str, ObjectRecord]]:
        """By key, the newest first."""
        for key, row_key, value in rows_from(self._transaction, bucket_id, after.encode()):
            current = records.decode_object(row_key, value)  # first: a rotten key may be no text
            name = key.decode()
            if name != after or current.order < order:
                yield name, current
            if current.older:
                table = keys.version_prefix(bucket_id, key)
                start = _past(keys.version_key(bucket_id, key, order)) if name == after else table
                for row in self._rows(table, start):
                    yield name, records.decode_object(*row)

    def uploads_with(
        self, blobs: Set[BlobId], after: bytes, limit: int
    ) -> tuple[set[UploadId], bytes | None]:
        """Of the first ``limit`` parts behind database key ``after`` the uploads that hold one of ``blobs``; the last
        key looked at, None behind the end."""
        found = set()
        start = after + b"\x00" if after else keys.PART
        for number, (row_key, value) in enumerate(self._rows(keys.PART, start), 1):
            if upload_records.decode_part(row_key, value).blob in blobs:
                found.add(UploadId(row_key[keys.PREFIX_BYTES : keys.PREFIX_BYTES + _ID_BYTES]))
            if number == limit:
                return found, row_key
        return found, None

    def last_key_of(self, table: bytes) -> bytes:
        """The greatest database key in ``table`` or before it: where a walk ends while newer rows come. Raises: Corruption."""
        cursor = self._transaction.cursor()
        if not (cursor.prev() if seek(cursor, keys.behind(table)) else cursor.last()):
            return b""
        check_row(self._transaction, cursor.key(), cursor.value())
        return cursor.key()

    def check_rows(self, after: bytes, limit: int) -> tuple[bytes | None, int]:
        """Check the first ``limit`` rows behind database key ``after``: the last one's key, None at the end; their bytes.

        Raises: Corruption.
        """
        size_bytes = 0
        start = after + b"\x00"
        for number, (row_key, value) in enumerate(self._rows(b"", start), 1):
            check_row(self._transaction, row_key, value)
            size_bytes += len(row_key) + len(value)
            if number == limit:
                return row_key, size_bytes
        return None, size_bytes

    def rotten_bodies(self, after: bytes, limit: int) -> tuple[bytes | None, list[BadRow]]:
        """As ``check_rows``, of the inline bodies alone, and it raises for none: the last key, and those that fail their checksum."""
        cursor = self._transaction.cursor()
        if not cursor.set_range(max(after + b"\x00", keys.INLINE)):
            return None, []
        rows = islice(cursor.iternext(keys=True, values=True), limit)
        page = [row for row in rows if row[0].startswith(keys.INLINE) and row[0] > after]
        rotten = [records.bad_row(*row) for row in page if not records.is_sealed(*row)]
        return (page[-1][0] if page else None), rotten

    def scan_digest(self, spare: Callable[[BadRow], bool] = lambda _: False) -> int:
        """The record sum as the rows really give it: reads and checks every row.

        ``spare``: whether a row that fails its checksum counts as if it were sound. Raises: Corruption.
        """
        total = 0
        for row_key, value in self._rows(b"", b"\x00"):
            try:
                check_row(self._transaction, row_key, value)
            except BadRow as bad:
                if self._get(row_key) is None or not spare(bad):
                    raise
            if row_key != keys.STATE_KEY:
                total += record_hash(value)
        return total % SUM_MODULUS


def open_view(environment: Environment, generation: int) -> View:
    """Raises: Corruption, Unavailable, in place of what LMDB raised; LmdbError, where that has no such meaning."""
    transaction: Transaction | None = None
    try:
        transaction = begin(environment)
        return View(transaction, generation)
    except BaseException as error:
        if transaction is not None:
            transaction.abort()
        if isinstance(error, LmdbError) and (meaning := meaning_of(error)) is not None:
            raise meaning from error
        raise


_last_state: tuple[bytes, State] | None = None


def _read_state(row_key: bytes, value: bytes) -> State:
    """The state in a row that nearly every view finds as the view before did. Views only read it."""
    global _last_state
    last = _last_state
    if last is not None and last[0] == value:
        return last[1]
    state = records.decode_state(row_key, value)
    _last_state = (value, state)
    return state


def _past(after: bytes) -> bytes:
    """The first position greater than ``after``; the start, if it is empty."""
    return after + b"\x00" if after else b""
