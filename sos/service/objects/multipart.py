"""Creates, fills, completes, aborts and lists multipart uploads."""

import asyncio
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import aclosing
from copy import replace
from functools import partial
from typing import Final

from msgspec import Struct

from sos.base.errors import Corruption
from sos.base.features import LEVEL_SAFE_DEFAULTS
from sos.base.limits import COMMIT_S_MAX, OBJECT_BYTES_MAX
from sos.base.timing.clock import Clock, IdSource
from sos.base.timing.slowdown import Slowdown
from sos.catalog.rules.buckets.quota import part_quota_refusal
from sos.catalog.rules.objects.conditions import source_allows, without_future
from sos.catalog.rules.objects.multipart import whole_algorithm
from sos.catalog.rules.objects.versions import lifecycle
from sos.catalog.schema.buckets.lifecycle import first_abort
from sos.catalog.schema.commands import AbortUpload, CompleteUpload, CreateUpload, UploadPart
from sos.catalog.schema.extents import extents_of
from sos.catalog.schema.model import (
    AccessKeyId,
    BlobRecord,
    BucketRecord,
    ChecksumAlgorithm,
    Expiry,
    PartRecord,
    Stored,
    UploadId,
    UploadRecord,
)
from sos.catalog.schema.results import PartFault, PartRefused, Rejection, Result, UploadPage
from sos.catalog.store.reading.views import View
from sos.service.catalog_access import invocations
from sos.service.catalog_access.session import CatalogSession
from sos.service.encryption.key_requests import CustomerKey, check_customer_key
from sos.service.encryption.keys import DataKeys
from sos.service.encryption.streams import BodyEncryption
from sos.service.objects.bodies import BodyStore
from sos.service.objects.reader import SOURCE_REJECTIONS, ObjectReader, marker_rejection
from sos.service.objects.requests import (
    CompleteRequest,
    CreateUploadRequest,
    FoundObject,
    ObjectRef,
    PartCopyRequest,
    UploadBody,
    UploadDigests,
)
from sos.service.objects.server_side_copy import Copier
from sos.service.objects.shared_ranges import CutChecksums, SharedRange, find_shared_range

_PARTS_PER_BATCH: Final = 256  # Parts looked up between two yields to the event loop.


class ListedParts(Struct, frozen=True):
    """An open upload and a page of its parts. ``expiry`` is when a lifecycle rule aborts it."""

    record: UploadRecord
    parts: list[PartRecord]
    expiry: Expiry | None


class UploadService:
    """The operations on multipart uploads."""

    def __init__(
        self,
        *,
        bodies: BodyStore,
        copier: Copier,
        reader: ObjectReader,
        keys: DataKeys,
        encryption: BodyEncryption,
        clock: Clock,
        slowdown: Slowdown,
        ids: IdSource,
    ) -> None:
        self._bodies = bodies
        self._copier = copier
        self._reader = reader
        self._keys = keys
        self._encryption = encryption
        self._clock = clock
        self._slowdown = slowdown
        self._ids = ids

    async def create(self, session: CatalogSession, request: CreateUploadRequest) -> Result:
        """Start an upload. Returns ``UploadCreated`` or a rejection."""
        self._bodies.check_space()
        target = request.target
        key = None if request.encryption is None else await self._keys.create(request.encryption)
        return await session.propose(
            CreateUpload(
                access_key=target.access_key,
                bucket=target.bucket,
                key=target.key,
                random=self._ids.random_bytes(8),
                initiated_ms=self._clock.wall_ms(),
                headers=request.headers,
                algorithm=request.algorithm,
                composite=request.composite,
                tags=request.tags,
                lock=request.lock,
                encryption=None if key is None else key.encryption,
            )
        )

    async def find(
        self, session: CatalogSession, target: ObjectRef, upload: UploadId
    ) -> UploadRecord | Rejection:
        """Return the open upload with this id, if it belongs to the target's key."""

        def query(view: View, bucket: BucketRecord) -> UploadRecord | Rejection:
            return _find(view, bucket, target, upload)

        return await self._read(session, target.access_key, target.bucket, query)

    async def put_part(
        self,
        session: CatalogSession,
        target: ObjectRef,
        upload: UploadRecord,
        number: int,
        body: UploadBody,
        *,
        is_checksum_sent: bool,
        customer_key: CustomerKey | None = None,
    ) -> Result:
        """Store ``body`` as a part.

        ``is_checksum_sent`` is true if the client supplied the part's checksum.

        Raises: Unavailable, OutcomeUnknown, NotAllowed, CustomerKeyError, and the errors of
        ``body``.
        """
        key = self._keys.open(upload.encryption, customer_key)
        if refusal := await _quota_refusal(session, target, upload, number, body.expected_bytes):
            return refusal
        stored, salt = (body, b"") if key is None else self._encryption.of_part(body, key, number)
        return await self.put_stored_part(
            session, target, upload, number, stored, is_checksum_sent=is_checksum_sent, salt=salt
        )

    async def put_stored_part(
        self,
        session: CatalogSession,
        target: ObjectRef,
        upload: UploadRecord,
        number: int,
        stored: UploadBody,
        *,
        is_checksum_sent: bool,
        salt: bytes,
    ) -> Result:
        """Like ``put_part``, but store the bytes as they are. Ciphertext comes with its salt."""
        staged = await self._bodies.stage(stored, target.bucket)
        while True:
            command = self._part_command(
                target, upload, number, staged.digests, is_checksum_sent=is_checksum_sent
            )
            result = await staged.commit(session, replace(command, body=staged.body, salt=salt))
            if result is not Rejection.HOLDERS_TOO_FEW or not await staged.restage():
                return result

    def _part_command(
        self,
        target: ObjectRef,
        upload: UploadRecord,
        number: int,
        digests: UploadDigests,
        *,
        is_checksum_sent: bool,
    ) -> UploadPart:
        """Return the command for a part, still without its bytes."""
        return UploadPart(
            access_key=target.access_key,
            bucket=target.bucket,
            key=target.key,
            upload=upload.upload,
            number=number,
            body=None,
            md5=digests.md5,
            modified_ms=self._clock.wall_ms(),
            sent=digests.checksum if is_checksum_sent else None,
            whole=None if whole_algorithm(upload) is None else digests.also or digests.checksum,
        )

    async def copy_part(
        self, session: CatalogSession, request: PartCopyRequest, upload: UploadRecord
    ) -> Result | FoundObject:
        """Make a range of an object a part. The part shares the stored bytes if it can.

        Returns the source's ``FoundObject`` if the range exceeds the source or the maximum part
        size. All bytes come from one version. The source may change before the commit, which is
        harmless because a part is not visible. Raises: CustomerKeyError.
        """
        check_customer_key(upload.encryption, request.customer_key)
        self._bodies.check_space()
        if upload.encryption is None and session.peek(View.level) >= LEVEL_SAFE_DEFAULTS:
            result = await self._copy_current(session, request, upload, may_share=True)
            if result is not Rejection.SOURCE_CHANGED:
                return result
        # A key that is overwritten often could make every attempt to share fail.
        return await self._copy_current(session, request, upload, may_share=False)

    async def _copy_current(
        self,
        session: CatalogSession,
        request: PartCopyRequest,
        upload: UploadRecord,
        *,
        may_share: bool,
    ) -> Result | FoundObject:
        """Look the source up and copy it, again if it is replaced while it is read."""
        started = self._clock.monotonic()
        while self._clock.monotonic() - started < self._slowdown.disk_stretched(COMMIT_S_MAX):
            found = await self._reader.find(session, request.source, with_body=True)
            if isinstance(found, Rejection):
                return SOURCE_REJECTIONS.get(found, found)
            try:
                return await self._copy_part(session, request, upload, found, may_share=may_share)
            except Corruption:
                if not await self._reader.was_replaced(session, request.source, found):
                    raise
        return Rejection.SOURCE_CHANGED

    async def _copy_part(
        self,
        session: CatalogSession,
        request: PartCopyRequest,
        upload: UploadRecord,
        found: FoundObject,
        *,
        may_share: bool,
    ) -> Result | FoundObject:
        record = found.record
        if record.is_marker:
            return marker_rejection(request.source)
        found = self._reader.unlock(found, request.source_customer_key)
        condition = without_future(request.source_condition, self._clock.wall_ms())
        if not source_allows(condition, record):
            return Rejection.SOURCE_PRECONDITION_FAILED
        start, stop = request.span or (0, record.size_bytes)
        if stop > record.size_bytes or stop - start > OBJECT_BYTES_MAX:
            return found
        shared = None
        if may_share and record.encryption is None:
            shared = await session.peek_or_repair(
                lambda view: find_shared_range(view, self._reader, record, start, stop)
            )
        async with aclosing(self._reader.read(session, found, start, stop)) as chunks:
            if shared is not None and shared.fits_part(request.number):
                result = await self._share_part(session, request, upload, shared, chunks)
            else:
                async with self._copier.slot(stop - start):
                    result = await self.put_part(
                        session,
                        request.target,
                        upload,
                        request.number,
                        self._copier.body(chunks, stop - start, _part_algorithm(upload)),
                        is_checksum_sent=upload.composite,
                        customer_key=request.customer_key,
                    )
        if isinstance(result, Stored) and found.is_versioned:
            return replace(result, source_version=record.version)
        return result

    async def _share_part(
        self,
        session: CatalogSession,
        request: PartCopyRequest,
        upload: UploadRecord,
        shared: SharedRange,
        chunks: AsyncIterator[memoryview],
    ) -> Result:
        """Propose a part that references ``shared``.

        ``chunks`` is always read, because that verifies the bytes, and the client may delete the
        source afterwards. Only a digest that is not stored is computed.
        """
        target = request.target
        algorithm = _part_algorithm(upload)
        checksums = CutChecksums(shared.extents)
        size_bytes = shared.size_bytes
        if refusal := await _quota_refusal(session, target, upload, request.number, size_bytes):
            return refusal
        async with self._copier.slot(size_bytes):
            if (digests := shared.stored_digests(algorithm)) is None:
                body = self._copier.body(checksums.observe(chunks), size_bytes, algorithm)
                digests = await body.drain()
            else:
                async for _ in chunks:
                    continue
        command = self._part_command(
            target, upload, request.number, digests, is_checksum_sent=upload.composite
        )
        return await session.propose(replace(command, extents=checksums.extents()))

    async def complete(self, session: CatalogSession, request: CompleteRequest) -> Result:
        """Return ``Stored``. After ``PartRefused`` or a rejection, the upload is unchanged."""
        target = request.target
        lost = await self._find_lost(session, request)
        if lost is not None:
            return PartRefused(fault=PartFault.INVALID, number=lost)
        now_ms = self._clock.wall_ms()
        return await session.propose(
            CompleteUpload(
                access_key=target.access_key,
                bucket=target.bucket,
                key=target.key,
                upload=request.upload,
                parts=request.parts,
                modified_ms=now_ms,
                condition=request.condition,
                checksum=request.checksum,
                composite=request.composite,
                size_bytes=request.size_bytes,
            ),
            invocations.of_complete(request, now_ms),
        )

    async def _find_lost(self, session: CatalogSession, request: CompleteRequest) -> int | None:
        """Return the first listed part that has no replica, so the client can upload it again."""
        for start in range(0, len(request.parts), _PARTS_PER_BATCH):
            if start:
                await asyncio.sleep(0)
            numbers = [part.number for part in request.parts[start : start + _PARTS_PER_BATCH]]
            query = partial(self._parts_without_replicas, upload=request.upload, numbers=numbers)
            if session.peek(query):
                for number, blob in await session.read(query):
                    if await self._reader.is_lost(blob):
                        return number
        return None

    def _parts_without_replicas(
        self, view: View, *, upload: UploadId, numbers: Sequence[int]
    ) -> list[tuple[int, BlobRecord]]:
        if view.upload(upload) is None:
            return []  # Apply rejects the command, or repeats its earlier result.
        parts = filter(None, (view.part(upload, number) for number in numbers))
        return [
            (part.number, blob)
            for part in parts
            for blob in self._reader.without_replicas(view, extents_of(part))
        ]

    async def abort(self, session: CatalogSession, target: ObjectRef, upload: UploadId) -> Result:
        """Delete the upload and its parts."""
        return await session.propose(
            AbortUpload(
                access_key=target.access_key,
                bucket=target.bucket,
                key=target.key,
                upload=upload,
                aborted_ms=self._clock.wall_ms(),
            )
        )

    async def list_parts(
        self,
        session: CatalogSession,
        target: ObjectRef,
        upload: UploadId,
        *,
        after: int,
        limit: int,
    ) -> ListedParts | Rejection:
        """Return the upload and up to ``limit`` of its parts with numbers above ``after``."""

        def query(view: View, bucket: BucketRecord) -> ListedParts | Rejection:
            record = _find(view, bucket, target, upload)
            if isinstance(record, Rejection):
                return record
            return ListedParts(
                record=record,
                parts=[*view.parts(upload, after, limit).values()],
                expiry=first_abort(lifecycle(view, bucket), record.key, record.initiated_ms),
            )

        return await self._read(session, target.access_key, target.bucket, query)

    async def list_uploads(
        self,
        session: CatalogSession,
        access_key: AccessKeyId,
        bucket: str,
        *,
        prefix: str,
        delimiter: str,
        after_key: str,
        after_upload: UploadId | None,
        limit: int,
    ) -> UploadPage | Rejection:
        """Return one page of the open uploads, from one view."""

        def query(view: View, record: BucketRecord) -> UploadPage | Rejection:
            return view.list_uploads(
                record.bucket_id,
                prefix=prefix,
                delimiter=delimiter,
                after_key=after_key,
                after_upload=after_upload,
                limit=limit,
            )

        return await self._read(session, access_key, bucket, query)

    async def _read[T](
        self,
        session: CatalogSession,
        access_key: AccessKeyId,
        bucket: str,
        query: Callable[[View, BucketRecord], T | Rejection],
    ) -> T | Rejection:
        lookups = session.lookups

        def in_bucket(view: View) -> T | Rejection:
            if not lookups.is_valid_key(view, access_key):
                return Rejection.INVALID_ACCESS_KEY
            record = lookups.bucket(view, bucket)
            return Rejection.NO_SUCH_BUCKET if record is None else query(view, record)

        return await session.read(in_bucket)


def _part_algorithm(upload: UploadRecord) -> ChecksumAlgorithm:
    algorithm = upload.algorithm or whole_algorithm(upload)
    assert algorithm is not None, "an upload without an algorithm has a FULL_OBJECT checksum"
    return algorithm


async def _quota_refusal(
    session: CatalogSession,
    target: ObjectRef,
    upload: UploadRecord,
    number: int,
    size_bytes: int | None,
) -> Rejection | None:
    """Check the quota before the bytes of a part are read."""

    def query(view: View) -> Rejection | None:
        bucket = session.lookups.bucket(view, target.bucket)
        if bucket is None or size_bytes is None:
            return None
        return part_quota_refusal(view, bucket, upload.upload, number, size_bytes)

    # The local view may be stale, so a rejection is confirmed after a read barrier.
    return session.peek(query) and await session.read(query)


def _find(
    view: View, bucket: BucketRecord, target: ObjectRef, upload: UploadId
) -> UploadRecord | Rejection:
    record = view.upload(upload)
    if record is None or (record.bucket_id, record.key) != (bucket.bucket_id, target.key):
        return Rejection.NO_SUCH_UPLOAD
    return record
