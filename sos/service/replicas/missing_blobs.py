"""Finds the blobs that no reachable member can supply, and the objects that use them."""

import asyncio
import secrets
from collections.abc import AsyncIterator
from functools import partial
from itertools import islice
from typing import TYPE_CHECKING, Final, NamedTuple

from msgspec import Struct

from sos.base.errors import Corruption, ReplicasUnreachable
from sos.blob.rpc.client import PeerClient
from sos.blob.rpc.handshake import PeerAddress
from sos.blob.store.files import BlobFiles
from sos.blob.store.inventory import InventoryCursor, SortedIds
from sos.catalog.schema.model import (
    BlobId,
    BlobRecord,
    BucketRecord,
    NodeId,
    UploadId,
    UploadRecord,
    VersionNumber,
)
from sos.catalog.store.reading.scans import image_names, images_of
from sos.catalog.store.reading.views import View
from sos.service.replicas.peers import MemberAddresses

if TYPE_CHECKING:
    from sos.blob.reader import BlobReader
    from sos.service.catalog_access.client import CatalogClient

_PAGE_ROWS: Final = 500  # Rows decoded between two yields to the event loop.


class SurveyPage(Struct, frozen=True):
    """The result for ``checked_count`` consecutive blobs, of which ``last`` has the highest id."""

    missing: list[BlobRecord]
    checked_count: int
    last: BlobId


class MissingBlobs:
    """Compares the catalog with the members' files, since a loss may not be reported yet."""

    def __init__(
        self,
        catalog: CatalogClient,
        *,
        members: MemberAddresses,
        files: BlobFiles,
        peers: PeerClient,
        reader: BlobReader,
    ) -> None:
        self._catalog = catalog
        self._members = members
        self._files = files
        self._peers = peers
        self._reader = reader

    async def survey(self, after: bytes) -> AsyncIterator[SurveyPage]:
        """Check the blobs with ids above ``after``, in order. Raises: Unavailable.

        An encoded blob is checked at each fragment without a file, so several pages can name it.
        """
        end = await self._catalog.read(View.last_blob)
        inventories = {member.node: self._inventory(member) for member in self._reachable()}
        while after < end:
            page = self._catalog.peek(partial(View.blobs, after=after, limit=_PAGE_ROWS))
            if not page:
                return
            unseen = {
                record.parent or record.blob
                for record in page
                if record.scheme is None and not await _has_file(record, inventories)
            }
            # Try to open each candidate, because the inventories lack a blob that was written or
            # moved after they began.
            missing = [record for blob in sorted(unseen) if (record := await self.find(blob))]
            after = page[-1].blob
            yield SurveyPage(missing, sum(record.parent is None for record in page), page[-1].blob)

    async def find(self, blob: BlobId) -> BlobRecord | None:
        """Return a blob's record if it is referenced, but cannot be opened. Raises: Unavailable.

        A holder that lacks the file reports the loss, as it does for a client's read.
        """
        record = self._catalog.peek(lambda view: view.blob_file(blob))
        if record is None:
            return None
        files_needed = 1 if record.scheme is None else record.scheme.data
        for file in record.fragment_records() or [record]:
            files_needed -= await self._can_open(file)
            if not files_needed:
                return None
        return record

    async def _can_open(self, record: BlobRecord) -> bool:
        holders = [member for member in self._reachable() if member.node in record.holders]
        if not holders:
            return False
        try:
            stream = await self._reader.open(
                blob_id=record.blob,
                size_bytes=record.size_bytes,
                crc64=record.crc64,
                holders=holders,
            )
        except Corruption, ReplicasUnreachable:
            return False
        await stream.aclose()
        return True

    def _reachable(self) -> list[PeerAddress]:
        down = {
            member.node for member in self._catalog.link.state.members if not member.is_reachable
        }
        return [member for member in self._members.all() if member.node not in down]

    def _inventory(self, member: PeerAddress) -> InventoryCursor:
        token = secrets.token_hex(8)
        if member.node == self._catalog.link.state.node:
            return InventoryCursor(partial(self._files.inventory, comparison=token))
        return InventoryCursor(partial(self._peers.inventory, member, comparison=token))


async def _has_file(record: BlobRecord, inventories: dict[NodeId, InventoryCursor]) -> bool:
    for node in record.holders:
        if node in inventories and await inventories[node].has(record.blob):
            return True
    return False


class AffectedObject(NamedTuple):
    """A version, a before-image or an unfinished ``upload`` that uses a missing blob."""

    bucket: BucketRecord
    key: str
    version: VersionNumber = VersionNumber(0)
    upload: UploadId | None = None
    snapshots: list[str] | None = None  # Only for a before-image. See ``image_names``.


_Blobs = frozenset[BlobId] | SortedIds


class _Sought(Struct, frozen=True):
    """The blobs to search for, and the uploads that have one of them as a part."""

    blobs: _Blobs
    uploads: set[UploadId]

    def __contains__(self, body: object) -> bool:
        return body in self.uploads or body in self.blobs


async def affected_objects(catalog: CatalogClient, blobs: _Blobs) -> AsyncIterator[AffectedObject]:
    """Yield the versions, before-images and uploads that use ``blobs``. Raises: Unavailable.

    The catalog has no index from blobs to objects, so this scans all keys.
    """
    if not blobs:
        return
    uploads = await _uploads_with(catalog, blobs)
    sought = _Sought(blobs, uploads)
    buckets = {bucket.bucket_id: bucket for bucket in catalog.peek(lambda view: view.buckets())}
    for bucket_id, bucket in buckets.items():
        after: tuple[str, int] | None = ("", 0)
        while after is not None:
            versions, after = catalog.peek(partial(_versions_page, bucket_id, sought, after))
            for key, version in versions:
                yield AffectedObject(bucket, key, version)
            await asyncio.sleep(0)  # Yield to client requests.
        row_key = None if bucket.history is None else b""
        while row_key is not None:
            images, row_key = catalog.peek(partial(_images_page, bucket, sought, row_key))
            for image in images:
                yield image
            await asyncio.sleep(0)
    for upload in sorted(uploads):
        record = catalog.peek(partial(_unfinished, upload))
        if record is not None and record.bucket_id in buckets:
            yield AffectedObject(buckets[record.bucket_id], record.key, upload=upload)


async def _uploads_with(catalog: CatalogClient, blobs: _Blobs) -> set[UploadId]:
    """Return the uploads that have a part in ``blobs``. Multipart objects reference them."""
    found: set[UploadId] = set()
    after: bytes | None = b""
    while after is not None:
        uploads, after = catalog.peek(partial(_uploads_page, blobs, after))
        found |= uploads
        await asyncio.sleep(0)
    return found


def _versions_page(
    bucket_id: int, sought: _Sought, after: tuple[str, int], view: View
) -> tuple[list[tuple[str, VersionNumber]], tuple[str, int] | None]:
    return view.objects_of(bucket_id, sought, after, _PAGE_ROWS)


def _images_page(
    bucket: BucketRecord, sought: _Sought, after: bytes, view: View
) -> tuple[list[AffectedObject], bytes | None]:
    found = []
    row_key = None
    for row_key, record in islice(images_of(view, bucket.bucket_id, after), _PAGE_ROWS):
        if record.blob in sought or record.manifest in sought:
            key, snapshots = image_names(view, row_key)
            found.append(AffectedObject(bucket, key, record.version, snapshots=snapshots))
    return found, row_key


def _uploads_page(blobs: _Blobs, after: bytes, view: View) -> tuple[set[UploadId], bytes | None]:
    return view.uploads_with(blobs, after, _PAGE_ROWS)


def _unfinished(upload: UploadId, view: View) -> UploadRecord | None:
    return view.upload(upload)
