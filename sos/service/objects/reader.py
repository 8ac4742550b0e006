"""Reads objects: first the record from the catalog, then the bytes from wherever they are stored.

CopyObject and UploadPartCopy also read their source through this module.
"""

from collections.abc import AsyncGenerator, Awaitable, Callable, Iterable, Sequence
from copy import replace
from functools import partial
from typing import TYPE_CHECKING, Final

from sos.base.errors import Corruption
from sos.catalog.rules.objects.versions import has_lock, lifecycle
from sos.catalog.rules.trusted_time import enforced_lock
from sos.catalog.schema.buckets.lifecycle import first_expiry
from sos.catalog.schema.model import (
    NULL_VERSION,
    BlobRecord,
    BucketRecord,
    Extent,
    ObjectRecord,
    PartRecord,
    UploadId,
    Versioning,
)
from sos.catalog.schema.results import Rejection
from sos.catalog.schema.security.encryption import body_size, plain_size
from sos.catalog.store.reading.views import View
from sos.service.encryption.blocks import BodyCipher, stored_range
from sos.service.encryption.key_requests import CustomerKey
from sos.service.encryption.keys import DataKey, DataKeys
from sos.service.objects.parts import (
    PartsStream,
    PinnedSegments,
    Segment,
    Segments,
    SourceStream,
    count_parts,
    find_segments,
    find_span,
)
from sos.service.objects.requests import FoundObject, ObjectRef
from sos.service.objects.server_side_copy import one_piece

if TYPE_CHECKING:
    from sos.blob.reader import BlobReader, BlobStream
    from sos.service.catalog_access.session import CatalogSession
    from sos.service.encryption.streams import BodyEncryption, DecryptedStream
    from sos.service.objects.long_reads import LongReads
    from sos.service.replicas.peers import MemberAddresses

_NEVER_VERSIONED: Final = Versioning.NEVER  # Looking up an enum member is slow.
_PINNED_PARTS_MAX: Final = 32  # A longer range is not looked up in advance.
_PARTS_DELETED: Final = "the parts of the object were deleted"


class ObjectReader:
    """Finds objects and opens their bytes."""

    def __init__(
        self,
        *,
        members: MemberAddresses,
        blobs: BlobReader,
        long_reads: LongReads,
        keys: DataKeys,
        encryption: BodyEncryption,
    ) -> None:
        self._members = members
        self._blobs = blobs
        self._long_reads = long_reads
        self._keys = keys
        self._encryption = encryption

    def find(
        self,
        session: CatalogSession,
        target: ObjectRef,
        *,
        with_body: bool,
        part_number: int | None = None,
        skips_other_keys: bool = False,
    ) -> Awaitable[FoundObject | Rejection]:
        """Return the target's version from a linearizable read.

        With ``part_number``, the result includes the byte range of that part. A request that reads
        no other object may set ``skips_other_keys``, and then waits for no write to another key.
        """
        lookups = session.lookups

        def query(view: View) -> FoundObject | Rejection:
            if not lookups.is_valid_key(view, target.access_key):
                return Rejection.INVALID_ACCESS_KEY
            bucket = lookups.bucket(view, target.bucket)
            if bucket is None:
                return Rejection.NO_SUCH_BUCKET
            known = None
            if lookups.handed_over and target.version is None:
                known = lookups.take_object(view, bucket, target.key)
            record = known or find_record(view, bucket, target)
            if isinstance(record, Rejection):
                return record
            found = self.locate(view, record) if with_body else _without_location(record)
            if bucket.versioning is not _NEVER_VERSIONED:
                found = replace(found, is_versioned=True)
            if bucket.configured and has_lock(bucket):
                found = replace(found, has_lock=True, lock=enforced_lock(view, record))
            if bucket.configured and target.version is None:
                rules = lifecycle(view, bucket)
                found = replace(found, expiry=first_expiry(rules, target.key, record))
            if part_number is None or record.manifest is None or not record.part_count:
                return found
            return replace(found, span=find_span(view, record.manifest, part_number))

        return session.read(query, (target.bucket, target.key) if skips_other_keys else None)

    def locate(self, view: View, record: ObjectRecord) -> FoundObject:
        if record.manifest is not None:
            return FoundObject(record=record, data=None, crc64=b"", holders=())
        if record.blob is None:
            return FoundObject(record=record, data=b"", crc64=b"", holders=())
        if record.inline:
            data = view.inline_body(record.blob)
            if data is None:
                raise Corruption(f"the small body {record.blob.hex()} has no row")
            return FoundObject(record, data, b"", ())
        blob = view.blob_file(record.blob)
        if blob is None:
            raise Corruption(f"the blob {record.blob.hex()} has no row")
        holders, stripe = self._members.locate(blob)
        return FoundObject(record, None, blob.crc64, holders, stripe=stripe)

    def lacks_replicas(self, blob: BlobRecord) -> bool:
        """Whether the catalog lists too few holders to read a blob file."""
        return self._members.is_lost(blob)

    def without_replicas(self, view: View, extents: Iterable[Extent]) -> list[BlobRecord]:
        """Return the blob files of ``extents`` that lack replicas."""
        blobs = (view.blob_file(extent.blob) for extent in extents if not extent.inline)
        return [blob for blob in blobs if blob is not None and self.lacks_replicas(blob)]

    async def is_lost(self, record: BlobRecord) -> bool:
        """Whether a blob that has no listed replica is also missing from the local disk.

        After ``sos recover`` the only replica may be local and not reported yet. Raises:
        Unavailable.
        """
        return not await self._blobs.is_here(
            blob_id=record.blob, size_bytes=record.size_bytes, crc64=record.crc64
        )

    def unlock(self, found: FoundObject, customer_key: CustomerKey | None) -> FoundObject:
        """Return ``found`` with its data key and its inline data in plaintext. Call it once.

        Raises: CustomerKeyError, MasterKeyUnavailable, Corruption.
        """
        record = found.record
        data = found.data
        key = self._keys.open(record.encryption, customer_key)
        if key is None:
            return found
        if data is not None:
            data = key.body_cipher().decrypt_small(data, record.size_bytes)
        return replace(found, data=data, data_key=key)

    async def open(
        self, session: CatalogSession, found: FoundObject, start: int, stop: int
    ) -> BlobStream | DecryptedStream | PartsStream:
        """Open bytes ``[start, stop)`` of an object that is not inline, and verify the first block.

        Raises: Unavailable if a holder is unreachable; Corruption if no holder has an intact
        replica, or if the ciphertext is not authentic.
        """
        record = found.record
        key = found.data_key
        assert record.encryption is None or key is not None, "the object was not unlocked"
        if record.manifest is not None:
            return await self._open_parts(session, record.manifest, key, start, stop)
        assert record.blob is not None
        open_blob = partial(
            self._blobs.open,
            blob_id=record.blob,
            size_bytes=body_size(record),
            crc64=found.crc64,
            holders=found.holders,
            stripe=found.stripe,
        )
        if key is None:
            return await open_blob(start=start, stop=stop)
        return await self._decrypt(open_blob, key.body_cipher(), record.size_bytes, start, stop)

    async def _decrypt(
        self,
        open_blob: Callable[..., Awaitable[BlobStream]],
        cipher: BodyCipher,
        size_bytes: int,
        start: int,
        stop: int,
    ) -> DecryptedStream:
        """Open only the blocks that hold ``[start, stop)`` of a plaintext of ``size_bytes``."""
        stored_start, stored_stop = stored_range(size_bytes, start, stop)
        source = await open_blob(start=stored_start, stop=stored_stop)
        return await self._encryption.decrypt(source, cipher, size_bytes, start, stop)

    async def was_replaced(
        self, session: CatalogSession, target: ObjectRef, found: FoundObject
    ) -> bool:
        """Whether ``target`` was overwritten or deleted since it was ``found``.

        If so, a Corruption from ``open`` only means that the old bytes were garbage collected.
        """
        now = await self.find(session, target, with_body=False)
        return isinstance(now, Rejection) or now.record.commit_index != found.record.commit_index

    async def _open_parts(
        self,
        session: CatalogSession,
        upload: UploadId,
        key: DataKey | None,
        start: int,
        stop: int,
    ) -> PartsStream:
        manifest = await session.peek_or_repair(
            lambda view: view.manifest(upload) if view.has_manifest(upload) else None
        )
        if manifest is None:
            raise Corruption(_PARTS_DELETED)
        is_long = count_parts(manifest, start, stop) > _PINNED_PARTS_MAX
        if is_long and (watched := self._long_reads.open(upload, manifest, start, stop)):
            return await self._begin_stream(watched, key)
        segments = await session.peek_or_repair(
            lambda view: find_segments(view, upload, manifest, start, stop)
        )
        if segments is None:
            raise Corruption(_PARTS_DELETED)
        return await self.open_segments(segments, key)

    async def open_segments(
        self, segments: list[Segment], key: DataKey | None = None
    ) -> PartsStream:
        """Pin and open ``segments``. Raises: as ``open``.

        Without ``key``, the stream has the bytes as they are stored.
        """
        locations = {
            segment.blob.blob: self._members.locate(segment.blob)
            for segment in segments
            if segment.blob
        }
        files = [file for blob, location in locations.items() for file in location.files(blob)]
        doubtful = [
            segment
            for segment in segments[1:]
            if segment.blob and not self._blobs.seems_readable(locations[segment.blob.blob])
        ]
        pinned = PinnedSegments(segments, self._blobs.pin(files))
        return await self._begin_stream(pinned, key, doubtful)

    async def _begin_stream(
        self, segments: Segments, key: DataKey | None, doubtful: Sequence[Segment] = ()
    ) -> PartsStream:
        stream = PartsStream(segments, partial(self._open_segment, key))
        try:
            # Fail before the response starts if a part lacks replicas or fragments, unless it can
            # still be read from damaged ones.
            for segment in doubtful:
                await (await self._open_segment(key, segment)).close()
            await stream.begin()
        except BaseException:
            await stream.aclose()
            raise
        return stream

    async def _open_segment(self, key: DataKey | None, segment: Segment) -> SourceStream:
        """Open one segment, and decrypt it if there is a ``key``. Raises: as ``open``."""
        start = segment.start
        stop = segment.stop
        data = segment.data
        cipher = None if key is None else key.part_cipher(segment.number, segment.salt)
        size_bytes = segment.size_bytes if key is None else plain_size(segment.size_bytes)
        if stop > size_bytes:
            raise Corruption("the body of a part is shorter than its recorded size")
        if data is not None:
            plain = data if cipher is None else cipher.decrypt_small(data, size_bytes)
            chunks = one_piece(plain[start:stop])
            return SourceStream(chunks, chunks.aclose)
        assert segment.blob is not None
        holders, stripe = self._members.locate(segment.blob)
        open_blob = partial(
            self._blobs.open,
            blob_id=segment.blob.blob,
            size_bytes=segment.size_bytes,
            crc64=segment.blob.crc64,
            holders=holders,
            stripe=stripe,
        )
        stream = await (
            open_blob(start=start, stop=stop)
            if cipher is None
            else self._decrypt(open_blob, cipher, size_bytes, start, stop)
        )
        return SourceStream(stream, stream.aclose)

    async def read(
        self, session: CatalogSession, found: FoundObject, start: int, stop: int
    ) -> AsyncGenerator[memoryview]:
        """Yield bytes ``[start, stop)`` of any unlocked object. Raises: as ``open``."""
        if found.data is not None:
            yield memoryview(found.data)[start:stop]
            return
        async with await self.open(session, found, start, stop) as stream:
            async for view in stream:
                yield view

    async def list_parts(
        self, session: CatalogSession, found: FoundObject, *, after: int, limit: int
    ) -> list[PartRecord]:
        """Return up to ``limit`` parts of an object with numbers above ``after``.

        The list is empty if the object has no parts or has been deleted.
        """
        manifest = found.record.manifest
        if manifest is None or not found.record.part_count:
            return []
        return session.peek(lambda view: [*view.parts(manifest, after, limit).values()])


def find_record(view: View, bucket: BucketRecord, target: ObjectRef) -> ObjectRecord | Rejection:
    """Return the version that ``target`` names. It may be a delete marker."""
    version = target.version
    if version is None:
        return view.visible_object(bucket, target.key) or Rejection.NO_SUCH_KEY
    if bucket.versioning is Versioning.NEVER and version != NULL_VERSION:
        return Rejection.BUCKET_NEVER_VERSIONED
    return view.visible_version(bucket, target.key, version) or Rejection.NO_SUCH_VERSION


def _without_location(record: ObjectRecord) -> FoundObject:
    return FoundObject(record, None, b"", ())


# A copy reports a failed lookup of its source with these rejections.
SOURCE_REJECTIONS: Final = {
    Rejection.NO_SUCH_BUCKET: Rejection.NO_SUCH_SOURCE_BUCKET,
    Rejection.NO_SUCH_KEY: Rejection.NO_SUCH_SOURCE_KEY,
    Rejection.NO_SUCH_VERSION: Rejection.NO_SUCH_SOURCE_VERSION,
}


def marker_rejection(source: ObjectRef) -> Rejection:
    """Return the rejection for a copy whose source is a delete marker."""
    return Rejection.NO_SUCH_SOURCE_KEY if source.version is None else Rejection.SOURCE_IS_MARKER
