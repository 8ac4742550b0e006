"""Audits a whole catalog: checksums, the record sum, counters and references between rows.

``sos verify`` runs this in a child process, because damaged pages can crash LMDB with a signal.
"""

import struct
from collections import Counter
from collections.abc import Callable
from typing import Final

from msgspec import Struct, field

from sos.base.errors import Corruption
from sos.base.features import LEVEL_QUOTAS
from sos.base.packing import PackingError
from sos.catalog.integrity.erasure_audit import ErasureAudit
from sos.catalog.integrity.history_audit import HISTORY_INDEXES, HistoryAudit
from sos.catalog.integrity.holder_audit import HOLDER_TABLES, HolderAudit
from sos.catalog.integrity.identity_audit import IDENTITY_TABLES, identity_problem
from sos.catalog.schema import keys, records, upload_records
from sos.catalog.schema.all_tables import OBJECT_TABLES
from sos.catalog.schema.extents import extents_of
from sos.catalog.schema.feed.change_tables import EVENTS, FEEDS
from sos.catalog.schema.feed.changes import is_recording
from sos.catalog.schema.keys import is_pointer
from sos.catalog.schema.mirroring.mirrors import is_staging
from sos.catalog.schema.model import BlobId, BlobRecord, NodeId, ObjectRecord, UploadId
from sos.catalog.schema.records import SUM_MODULUS, CatalogState, record_hash
from sos.catalog.schema.replicas.erasure_tables import ENCODABLE_BLOBS
from sos.catalog.schema.snapshots.history_tables import IMAGES
from sos.catalog.schema.tables import (
    BUCKET_PART_BYTES,
    MANIFEST_REFERENCES,
    TABLES_BY_PREFIX,
    UPLOAD_PART_BYTES,
)
from sos.catalog.store.environment import Transaction
from sos.catalog.store.reading.row_reader import RowReader
from sos.catalog.store.reading.seek import check_row

_PROGRESS_ROWS: Final = 5000
_ID: Final = struct.Struct(">QQ")
_MIX: Final = 0x9E3779B97F4A7C15  # An odd multiplier is invertible modulo 2^64.
_WORD: Final = (1 << 64) - 1

ReportProblem = Callable[[str, str], None]  # Takes the location and the description of a problem.


class _Totals(Struct, kw_only=True):
    """The totals computed from the rows."""

    holders: HolderAudit
    history: HistoryAudit
    erasure: ErasureAudit
    record_sum: int = 0
    buckets: int = 0
    objects: int = 0
    object_bytes: int = 0
    objects_of_buckets: int = 0
    bytes_of_buckets: int = 0
    blobs: int = 0
    blob_bytes: int = 0
    forgotten: int = 0
    # Two sums of blob id hashes. ``references`` adds a hash for each reference, and ``counts`` adds
    # it as often as the blob's row says. Equal sums confirm the reference counts without any memory
    # per blob.
    references: int = 0
    counts: int = 0
    manifest_references: int = 0  # The same two sums over upload ids.
    manifest_counts: int = 0
    versions: int = 0  # Noncurrent versions and delete markers.
    versions_of_buckets: int = 0
    older: int = 0  # Noncurrent versions.
    older_of_keys: int = 0
    settings: int = 0
    settings_of_buckets: int = 0
    uploads: int = 0
    uploads_of_buckets: int = 0
    uploads_of_keys: int = 0
    # The sums of the parts that should be counted and the stored counters, by the counter's key.
    part_bytes: Counter[bytes] = field(default_factory=Counter)
    part_counters: Counter[bytes] = field(default_factory=Counter)
    missing: Counter[NodeId] = field(default_factory=Counter)
    missing_bytes: Counter[NodeId] = field(default_factory=Counter)
    discarded_lists: frozenset[NodeId] = frozenset()
    missing_counters: dict[NodeId, tuple[int, int]] = {}


def audit(transaction: Transaction, report: ReportProblem, on_rows: Callable[[int], None]) -> bool:
    """Report each problem to ``report``, and return whether there was none. Raises: LmdbError."""
    reader = RowReader(transaction)
    totals = _Totals(
        holders=HolderAudit(transaction), history=HistoryAudit(reader), erasure=ErasureAudit(reader)
    )
    state: CatalogState | None = None
    is_intact = True
    cursor = transaction.cursor()
    rows = cursor.iternext(keys=True, values=True) if cursor.set_range(b"\x00") else iter(())
    for number, (row_key, value) in enumerate(rows):
        if number % _PROGRESS_ROWS == 0:
            on_rows(number)
        try:
            check_row(transaction, row_key, value)
            if row_key == keys.STATE_KEY:
                state = records.decode_state(row_key, value)
                continue
            totals.record_sum += record_hash(value)
            row_problem = _take(transaction, totals, row_key, value)
        except Corruption as error:
            report("", str(error))
            is_intact = False
            continue
        except (PackingError, ValueError, LookupError, TypeError, struct.error) as error:
            report(keys.describe(row_key), f"cannot be decoded: {error}")
            is_intact = False
            continue
        if row_problem:
            report(keys.describe(row_key), row_problem)
            is_intact = False
    if state is None:
        report("", "the state row with the applied index is missing")
        return False
    if is_intact:  # After a bad row, the totals are bound to differ.
        for problem in _compare(totals, state):
            report("", problem)
            is_intact = False
    return is_intact


def _take(transaction: Transaction, totals: _Totals, row_key: bytes, value: bytes) -> str:
    """Add a row to the totals. Return a description of any dangling reference, or ""."""
    table = row_key[: keys.PREFIX_BYTES]
    if table in OBJECT_TABLES:
        return _take_object(transaction, totals, row_key, value)
    if table == keys.BUCKET:
        bucket = records.decode_bucket(row_key, value)
        if is_staging(bucket.name):  # The catalog's totals omit the objects of a staging bucket.
            totals.objects -= bucket.object_count
            totals.object_bytes -= bucket.size_bytes
        else:
            totals.buckets += 1
            totals.objects_of_buckets += bucket.object_count
            totals.bytes_of_buckets += bucket.size_bytes
        totals.uploads_of_buckets += bucket.upload_count
        totals.settings_of_buckets += bucket.setting_count
        totals.versions_of_buckets += bucket.version_count
        if is_recording(bucket) and transaction.get(FEEDS.row_key(bucket.bucket_id)) is None:
            return "records its changes, but has no feed state"
        return totals.history.take_bucket(bucket)
    if table in HISTORY_INDEXES:
        return totals.history.take_index_row(row_key, value)
    if table == EVENTS.prefix:
        EVENTS.decode(row_key, value)
        bucket_id = int.from_bytes(row_key[keys.PREFIX_BYTES :][:8], "big")
        if transaction.get(FEEDS.row_key(bucket_id)) is None:
            return "is an event that belongs to no feed"
    elif table == keys.BLOB:
        return _take_blob(totals, records.decode_blob(row_key, value))
    elif table == ENCODABLE_BLOBS:
        totals.erasure.index_rows += 1
    elif table in HOLDER_TABLES:
        return totals.holders.take_row(row_key, value)
    elif table == keys.INLINE:
        count, _ = records.decode_inline(row_key, value)
        totals.counts += count * _blob_hash(row_key[keys.PREFIX_BYTES : keys.INLINE_KEY_BYTES])
    elif table == keys.MISSING_REPLICA:
        return _take_missing_replica(transaction, totals, row_key, value)
    elif table == keys.MEMBER:
        node = NodeId(row_key[keys.PREFIX_BYTES :].decode())
        counters = records.decode_member(node, row_key, value)
        totals.missing_counters[node] = counters.blobs_missing, counters.bytes_missing
    elif row_key == keys.DROPPING_KEY:  # This row sorts before the missing replicas.
        totals.discarded_lists = frozenset(records.decode_nodes(row_key, value))
    elif table == keys.SETTING:
        records.decode_setting(row_key, value)
        totals.settings += 1
    elif table == keys.FORGOTTEN:
        totals.forgotten += 1
    elif row_key[0] not in keys.TABLES:
        return "belongs to no table of this version"
    else:
        return _take_upload(transaction, totals, row_key, value)
    return ""


def _take_blob(totals: _Totals, blob: BlobRecord) -> str:
    if blob.parent is not None:
        return totals.erasure.take_blob(blob)
    totals.blobs += 1
    totals.blob_bytes += blob.size_bytes
    totals.counts += blob.reference_count * _blob_hash(blob.blob)
    return totals.holders.take_blob(blob) or totals.erasure.take_blob(blob)


def _take_missing_replica(
    transaction: Transaction, totals: _Totals, row_key: bytes, value: bytes
) -> str:
    node = NodeId(row_key[keys.PREFIX_BYTES : -17].decode())
    size_bytes = records.decode_missing_replica(row_key, value)
    if node in totals.discarded_lists:
        return ""
    totals.missing[node] += 1
    totals.missing_bytes[node] += size_bytes
    if transaction.get(keys.blob_key(BlobId(row_key[-16:]))) is None:
        return "is listed as a missing replica, but the blob has no row"
    return ""


def _take_upload(transaction: Transaction, totals: _Totals, row_key: bytes, value: bytes) -> str:
    """Handle a row of a multipart upload, or of a table that has no totals."""
    table = row_key[: keys.PREFIX_BYTES]
    if table == keys.UPLOAD:
        record = upload_records.decode_upload(row_key, value)
        totals.uploads += 1
        if transaction.get(keys.abandoned_key(record.bucket_id)) is not None:
            # The bucket was deleted, and with it the counter that included this upload.
            totals.uploads_of_buckets += 1
    elif table in (keys.UPLOADS_OF, keys.UPLOADS_OF_DEEP):
        if not is_pointer(row_key, keys.UPLOADS):
            uploads = upload_records.decode_uploads_of(row_key, value)
            totals.uploads_of_keys += len(uploads)
            if any(transaction.get(keys.upload_key(upload)) is None for upload in uploads):
                return "lists an upload that has no row"
    elif table == keys.PART:
        return _take_part(transaction, totals, row_key, value)
    elif table in (keys.MANIFEST, MANIFEST_REFERENCES.prefix):
        return _take_manifest(transaction, totals, row_key, value)
    elif table == keys.FINISHED_UPLOAD:
        upload_records.decode_finished_upload(row_key, value)
    elif table in (UPLOAD_PART_BYTES.prefix, BUCKET_PART_BYTES.prefix):
        totals.part_counters[row_key] = TABLES_BY_PREFIX[table].decode(row_key, value).size_bytes
    elif table in IDENTITY_TABLES:
        return identity_problem(RowReader(transaction), row_key, value)
    elif table in TABLES_BY_PREFIX:
        TABLES_BY_PREFIX[table].decode(row_key, value)
    return ""


def _take_manifest(transaction: Transaction, totals: _Totals, row_key: bytes, value: bytes) -> str:
    """Add a manifest's reference count to the totals.

    A manifest that is not being released counts as one reference. A row of ``MANIFEST_REFERENCES``
    exists only for a shared manifest, and contributes the further references.
    """
    upload = UploadId(row_key[keys.PREFIX_BYTES :])
    is_released = transaction.get(keys.releasing_key(upload)) is not None
    if row_key.startswith(keys.MANIFEST):
        upload_records.decode_manifest(row_key, value)
        totals.manifest_counts += 0 if is_released else _blob_hash(upload)
        return ""
    count = MANIFEST_REFERENCES.decode(row_key, value).count
    totals.manifest_counts += (count - 1) * _blob_hash(upload)
    if is_released or transaction.get(keys.manifest_key(upload)) is None:
        return "counts the references to a manifest that is missing or released"
    return ""


def _take_part(transaction: Transaction, totals: _Totals, row_key: bytes, value: bytes) -> str:
    record = upload_records.decode_part(row_key, value)
    upload = UploadId(row_key[keys.PREFIX_BYTES : -2])
    owners = (keys.upload_key(upload), keys.manifest_key(upload), keys.releasing_key(upload))
    if all(transaction.get(owner) is None for owner in owners):
        return "belongs to no upload or object"
    reader = RowReader(transaction)
    if transaction.get(keys.upload_key(upload)) is not None and reader.level() >= LEVEL_QUOTAS:
        position = reader.backfill_position()
        if position is None or (upload, record.number) <= position:
            owner = reader.require_row(keys.upload_key(upload), upload_records.decode_upload)
            totals.part_bytes[UPLOAD_PART_BYTES.row_key(upload)] += record.size_bytes
            totals.part_bytes[BUCKET_PART_BYTES.row_key(owner.bucket_id)] += record.size_bytes
    problems = [
        _take_reference(transaction, totals, extent.blob, inline=extent.inline)
        for extent in extents_of(record)
    ]
    return next(filter(None, problems), "")


def _take_reference(
    transaction: Transaction, totals: _Totals, blob: BlobId | None, *, inline: bool
) -> str:
    if blob is None:
        return ""
    totals.references += _blob_hash(blob)
    has_row = (
        RowReader(transaction).inline_row(blob) is not None
        if inline
        else transaction.get(keys.blob_key(blob)) is not None
    )
    if not has_row:
        return f"references the blob {blob.hex()}, which has no row"
    return ""


def _take_object(transaction: Transaction, totals: _Totals, row_key: bytes, value: bytes) -> str:
    if is_pointer(row_key):
        records.decode_pointer(row_key, value)
        return ""
    record = records.decode_object(row_key, value)
    if row_key.startswith(IMAGES.prefix):
        return totals.history.take_image(row_key, record) or _take_body(transaction, totals, record)
    is_current = not row_key.startswith(keys.VERSION)
    if is_current:
        totals.older_of_keys += record.older
    else:
        totals.older += 1
    if is_current and not record.is_marker:
        totals.objects += 1
    else:
        totals.versions += 1
    totals.object_bytes += record.size_bytes
    return _take_body(transaction, totals, record)


def _take_body(transaction: Transaction, totals: _Totals, record: ObjectRecord) -> str:
    if record.manifest is not None:
        totals.manifest_references += _blob_hash(record.manifest)
        if transaction.get(keys.manifest_key(record.manifest)) is None:
            return "is a multipart object without a manifest"
    return _take_reference(transaction, totals, record.blob, inline=record.inline)


def _blob_hash(blob: bytes) -> int:
    """Return a hash of a blob id or an upload id for the reference sums."""
    numbers: tuple[int, int] = _ID.unpack(blob)
    high, low = numbers
    return ((high * _MIX ^ low) * _MIX) & _WORD


def _compare(totals: _Totals, state: CatalogState) -> list[str]:
    """Return the differences between the computed totals and the stored counters."""
    pairs = {
        "sum over the records": (totals.record_sum % SUM_MODULUS, state.record_sum),
        "number of buckets": (totals.buckets, state.bucket_count),
        "number of objects": (totals.objects, state.object_count),
        "bytes of objects": (totals.object_bytes, state.size_bytes),
        "number of objects by buckets": (totals.objects_of_buckets, state.object_count),
        "bytes of objects by buckets": (totals.bytes_of_buckets, state.size_bytes),
        "number of blobs": (totals.blobs, state.blob_count),
        "bytes of blobs": (totals.blob_bytes, state.blob_bytes),
        "number of forgotten blobs": (totals.forgotten, state.forgotten_count),
        "references to blobs": (totals.references, totals.counts),
        "references to manifests": (totals.manifest_references, totals.manifest_counts),
        "noncurrent versions and delete markers": (totals.versions, totals.versions_of_buckets),
        "noncurrent versions by keys": (totals.older, totals.older_of_keys),
        "settings of buckets": (totals.settings, totals.settings_of_buckets),
        "uploads in progress by buckets": (totals.uploads, totals.uploads_of_buckets),
        "uploads in progress by keys": (totals.uploads, totals.uploads_of_keys),
    }
    problems = [
        f"{name}: the rows give {found}, but the counters give {kept}"
        for name, (found, kept) in pairs.items()
        if found != kept
    ]
    for row_key in sorted(totals.part_bytes.keys() | totals.part_counters.keys()):
        found = totals.part_bytes[row_key]
        kept = totals.part_counters[row_key]
        if found != kept:
            problems.append(
                f"{keys.describe(row_key)}: the parts give {found}, but the counter gives {kept}"
            )
    for node, (blobs, size_bytes) in totals.holders.missing_replicas().items():
        totals.missing[node] += blobs
        totals.missing_bytes[node] += size_bytes
    for node in totals.missing_counters.keys() | totals.missing.keys():
        found_missing = totals.missing[node], totals.missing_bytes[node]
        if found_missing != totals.missing_counters.get(node, (0, 0)):
            problems.append(
                f"missing replicas of {node}: the rows give {found_missing}, unlike the counters"
            )
    return [
        *problems,
        *totals.holders.compare(),
        *totals.history.compare(),
        *totals.erasure.compare(),
    ]
