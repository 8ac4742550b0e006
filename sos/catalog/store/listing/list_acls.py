"""Scans a bucket for the versions and uploads with their own ACL or owner. No index lists them."""

from collections.abc import Iterator
from typing import NamedTuple

from msgspec import Struct

from sos.catalog.schema import keys
from sos.catalog.schema.model import (
    BucketRecord,
    Checksum,
    ChecksumAlgorithm,
    ObjectRecord,
    UploadId,
    UploadRecord,
)
from sos.catalog.schema.records import decode_object, has_acl_and_older
from sos.catalog.schema.snapshots.history_tables import IMAGE_KEYS
from sos.catalog.store.environment import Transaction
from sos.catalog.store.listing.list_objects import visible_rows
from sos.catalog.store.listing.list_uploads import list_uploads
from sos.catalog.store.reading.seek import rows_of


class AclPosition(Struct, frozen=True):
    """The last version that a scan has examined. ``version_row`` is empty for a current one."""

    key: bytes = b""
    version_row: bytes = b""
    upload: UploadId | None = None  # Set only in a scan of uploads.


class AclPage(NamedTuple):
    versions: list[tuple[str, ObjectRecord]]
    next: AclPosition | None  # None at the end of the bucket.


def list_acls(
    transaction: Transaction, bucket: BucketRecord, start: AclPosition, rows_max: int
) -> AclPage:
    """Examine the next ``rows_max`` current and noncurrent versions. Raises: Corruption."""
    versions = []
    for count, (key, version_row, record) in enumerate(_versions(transaction, bucket, start), 1):
        if record is not None and not record.is_marker:
            versions.append((key.decode(), record))
        if count == rows_max:
            return AclPage(versions, AclPosition(key, version_row))
    return AclPage(versions, None)


def list_upload_acls(
    transaction: Transaction, bucket: BucketRecord, start: AclPosition, rows_max: int
) -> AclPage:
    """Examine the next ``rows_max`` uploads, each as its future version. Raises: Corruption."""
    page = list_uploads(
        transaction,
        bucket.bucket_id,
        prefix="",
        delimiter="",
        after_key=start.key.decode(),
        after_upload=start.upload,
        limit=rows_max,
    )
    versions = [(upload.key, _future_version(upload)) for upload in page.uploads if upload.acl]
    last = AclPosition(page.last_key.encode(), upload=page.last_upload)
    return AclPage(versions, last if page.truncated else None)


def _future_version(upload: UploadRecord) -> ObjectRecord:
    """Return an empty version with the ACL, owner and tags that a completion would give it."""
    return ObjectRecord(
        blob=None,
        inline=False,
        size_bytes=0,
        etag="",
        md5=b"",
        modified_ms=upload.initiated_ms,
        checksum=Checksum(algorithm=ChecksumAlgorithm.CRC64NVME, digest=b""),
        headers=upload.headers,
        commit_index=0,
        tags=upload.tags,
        acl=upload.acl,
        owner=upload.initiator,
    )


def _versions(
    transaction: Transaction, bucket: BucketRecord, start: AclPosition
) -> Iterator[tuple[bytes, bytes, ObjectRecord | None]]:
    """Yield the fields of each version's position, and its record if it has an ACL or an owner."""
    rows = visible_rows(transaction, bucket.bucket_id, b"", start.key, bucket.switch)
    for key, row_key, value in rows:
        is_absent = row_key.startswith(IMAGE_KEYS)  # Only during a switch.
        has_acl, has_older = (False, False) if is_absent else has_acl_and_older(row_key, value)
        is_resumed = key == start.key
        if not is_resumed:
            yield key, b"", decode_object(row_key, value) if has_acl else None
        if has_older:
            table = keys.version_prefix(bucket.bucket_id, key)
            first = start.version_row + b"\0" if is_resumed and start.version_row else table
            for row in rows_of(transaction, table, first):
                yield key, row[0], decode_object(*row) if has_acl_and_older(*row)[0] else None
