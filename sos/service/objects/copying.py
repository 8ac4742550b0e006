"""CopyObject. A copy shares the bytes of its source whenever it can.

- Source conditions are evaluated before the destination's. Every failure is a 412, never a 304.
- Source and destination are resolved at one log index, and the copy shares the source's bytes.
- A multipart source, or a copy that needs a new checksum, is read beforehand. If the source changes
  before the commit, the copy starts again.
- The copy of a multipart object shares the source's manifest, but shows no parts. It has a plain
  MD5 as its ETag.
- A copy that names no encryption keeps that of its source, unless the target bucket has its own
  default.
- The ACL, the lock and the storage class are never copied.

SSE-S3 to SSE-S3 shares the body and the data key, unless the source has parts. Any other copy with
encryption on either side writes a new body.
"""

from contextlib import aclosing
from copy import replace
from functools import partial

from sos.base.errors import BlobLost, Corruption, NotAllowed
from sos.base.features import LEVEL_SAFE_DEFAULTS
from sos.base.limits import COMMIT_S_MAX, OBJECT_BYTES_MAX
from sos.base.names.snapshot_names import split_window_alias
from sos.base.timing.clock import Clock
from sos.base.timing.slowdown import Slowdown
from sos.catalog.rules.objects.conditions import without_future
from sos.catalog.rules.objects.versions import put_quota_refusal
from sos.catalog.rules.replicas.blob import extents_of_version
from sos.catalog.schema.commands import CopyObject, NewBytes, SharedParts
from sos.catalog.schema.model import BlobRecord, Checksum, Encryption, EncryptionMode, ObjectRecord
from sos.catalog.schema.results import Rejection, Result
from sos.catalog.store.reading.views import View
from sos.service.catalog_access import invocations
from sos.service.catalog_access.session import CatalogSession
from sos.service.encryption.implied_keys import kept_key
from sos.service.encryption.key_requests import (
    CustomerKeyError,
    EncryptionRequest,
    ServerKey,
    kms_label_of,
)
from sos.service.encryption.keys import DataKeys
from sos.service.encryption.streams import BodyEncryption
from sos.service.objects.bodies import BodyStore
from sos.service.objects.reader import (
    SOURCE_REJECTIONS,
    ObjectReader,
    find_record,
    marker_rejection,
)
from sos.service.objects.requests import (
    CopyRequest,
    FoundObject,
    ObjectRef,
    UploadBody,
    UploadDigests,
)
from sos.service.objects.server_side_copy import Copier
from sos.service.objects.shared_ranges import find_shared_range


class CopyService:
    """Copies objects inside the cluster."""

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
    ) -> None:
        self._bodies = bodies
        self._copier = copier
        self._reader = reader
        self._keys = keys
        self._encryption = encryption
        self._clock = clock
        self._slowdown = slowdown

    async def copy(self, session: CatalogSession, request: CopyRequest) -> Result:
        """Make the target reference the source's bytes. Apply reads and writes at one log index.

        The source is read beforehand if it has parts, needs a new checksum, or either side is
        encrypted. Apply then accepts the copy only if the source is still that version.

        Raises: Corruption if no member has the source's bytes; CustomerKeyError for the source.
        """
        try:
            return await self._copy(session, request)
        except (NotAllowed, CustomerKeyError) as denial:
            # An earlier attempt of a copy onto itself may have changed the source's key.
            attempt = invocations.of_copy(request, self._clock.wall_ms())
            return await session.saved_result(attempt, denial)

    async def _copy(self, session: CatalogSession, request: CopyRequest) -> Result:
        self._bodies.check_space()
        if not (request.algorithm or request.encryption or request.source_customer_key):
            await self._check_source(session, request.source)
            result = await session.propose(*self._command(request, None, None))
            if result is not Rejection.SOURCE_IN_PARTS:
                return result
        started = self._clock.monotonic()
        while self._clock.monotonic() - started < self._slowdown.disk_stretched(COMMIT_S_MAX):
            found = await self._reader.find(session, request.source, with_body=True)
            if isinstance(found, Rejection):
                result = await self._reject_copy(
                    session, request, SOURCE_REJECTIONS.get(found, found)
                )
            elif found.record.is_marker:
                result = await self._reject_copy(session, request, marker_rejection(request.source))
            else:
                try:
                    result = await self._copy_bytes(session, request, found)
                except Corruption:
                    if not await self._reader.was_replaced(session, request.source, found):
                        raise
                    continue
            if result is not Rejection.SOURCE_CHANGED:
                return result
        return Rejection.SOURCE_CHANGED

    async def _reject_copy(
        self, session: CatalogSession, request: CopyRequest, rejection: Rejection
    ) -> Result:
        """Reject a copy whose source is missing, unless an earlier attempt has succeeded."""
        if request.invocation is None:
            return rejection
        # No version has commit index 0, so apply returns the saved result or a rejection.
        return await session.propose(*self._command(request, None, 0))

    async def _check_source(self, session: CatalogSession, source: ObjectRef) -> None:
        """Raise Corruption if the source has no replica left.

        A copy does not read the bytes that it shares, and the client may delete the source
        afterwards.
        """

        def without_replicas(view: View) -> list[BlobRecord]:
            bucket = session.lookups.bucket(view, source.bucket)
            record = None if bucket is None else find_record(view, bucket, source)
            if record is None or isinstance(record, Rejection) or record.part_count:
                return []  # Apply rejects the copy.
            return self._reader.without_replicas(view, extents_of_version(view, record))

        for blob in session.peek(without_replicas) and await session.read(without_replicas):
            if await self._reader.is_lost(blob):
                raise BlobLost("no member has the source's bytes")

    async def _copy_bytes(
        self, session: CatalogSession, request: CopyRequest, found: FoundObject
    ) -> Result:
        """Copy the version ``found``. Its bytes are read if it has parts or needs a new digest."""
        found = self._reader.unlock(found, request.source_customer_key)
        record = found.record
        if record.encryption is not None and not request.names_encryption:
            request = session.peek(partial(_with_kept_key, session, request, record.encryption))
        shares_body = _can_share(record, request.encryption, session.peek(View.level))
        if shares_body and request.algorithm is None and not record.part_count:
            await self._check_source(session, request.source)
            return await self._propose_share(session, request, record, None)
        if record.manifest is not None and record.size_bytes > OBJECT_BYTES_MAX:
            return Rejection.SOURCE_TOO_LARGE
        if refusal := await self._predict_quota_refusal(session, request, record.size_bytes):
            return refusal
        algorithm = request.algorithm or record.checksum.algorithm
        if shares_body and record.encryption is None:
            shared = await session.peek_or_repair(
                lambda view: find_shared_range(view, self._reader, record, 0, record.size_bytes)
            )
            shares_body = shared is not None
        async with (
            self._copier.slot(record.size_bytes),
            aclosing(self._reader.read(session, found, 0, record.size_bytes)) as chunks,
        ):
            body = self._copier.body(chunks, record.size_bytes, algorithm)
            if not shares_body:
                return await self._store_new(session, request, record, body)
            digests = await body.drain()
        return await self._propose_share(session, request, record, digests)

    async def _store_new(
        self, session: CatalogSession, request: CopyRequest, source: ObjectRecord, body: UploadBody
    ) -> Result:
        """Store the plaintext ``body`` of ``source`` as a new body, with the copy's encryption."""
        encryption = None
        if request.encryption is not None:
            key = await self._keys.create(request.encryption)
            body = self._encryption.of_object(body, key)
            encryption = key.encryption
        staged = await self._bodies.stage(body, request.target.bucket)
        digests = staged.digests
        while True:
            new = NewBytes(body=staged.body, md5=digests.md5)
            command, attempt = self._command(
                request, digests.checksum, source.commit_index, new, encryption
            )
            result = await staged.commit(session, command, attempt)
            if result is not Rejection.HOLDERS_TOO_FEW or not await staged.restage():
                return result

    async def _predict_quota_refusal(
        self, session: CatalogSession, request: CopyRequest, size_bytes: int
    ) -> Rejection | None:
        """Check the target's quota before the source is read."""
        if request.invocation is not None:
            return None  # An earlier attempt may have succeeded, and apply returns its result.

        def query(view: View) -> Rejection | None:
            bucket = session.lookups.bucket(view, request.target.bucket)
            if bucket is None:
                return None
            return put_quota_refusal(view, bucket, request.target.key, size_bytes)

        return session.peek(query) and await session.read(query)

    async def _propose_share(
        self,
        session: CatalogSession,
        request: CopyRequest,
        source: ObjectRecord,
        digests: UploadDigests | None,
    ) -> Result:
        """Propose a copy that shares the bytes and the data key of ``source``.

        ``digests`` are those of the whole object. Without them, the copy keeps the source's.
        """
        label = kms_label_of(request.encryption)
        encryption = source.encryption and source.encryption._replace(kms_label=label)
        checksum = None if digests is None else digests.checksum
        command, attempt = self._command(request, checksum, source.commit_index, None, encryption)
        if digests is not None and source.manifest is not None:
            command = replace(command, shared_parts=SharedParts(source.manifest, digests.md5))
        return await session.propose(command, attempt)

    def _command(
        self,
        request: CopyRequest,
        checksum: Checksum | None,
        expected_index: int | None,
        new: NewBytes | None = None,
        encryption: Encryption | None = None,
    ) -> tuple[CopyObject, invocations.Attempt | None]:
        target = request.target
        now_ms = self._clock.wall_ms()
        command = CopyObject(
            access_key=target.access_key,
            source_bucket=request.source.bucket,
            reads_window=split_window_alias(request.source.bucket) is not None,
            source_key=request.source.key,
            source_version=request.source.version,
            bucket=target.bucket,
            key=target.key,
            modified_ms=now_ms,
            headers=request.headers,
            checksum=checksum,
            expect_commit_index=expected_index,
            source_condition=without_future(request.source_condition, now_ms),
            condition=request.condition,
            changes_something=request.changes_something,
            tags=request.tags,
            new=new,
            storage_class=request.storage_class,
            redirect_location=request.redirect_location,
            lock=request.lock,
            encryption=encryption,
        )
        return command, invocations.of_copy(request, now_ms)


def _with_kept_key(
    session: CatalogSession, request: CopyRequest, source: Encryption, view: View
) -> CopyRequest:
    bucket = session.lookups.bucket(view, request.target.bucket)
    kept = None if bucket is None else kept_key(view, bucket, source)
    return replace(request, encryption=kept or request.encryption)


def _can_share(source: ObjectRecord, wanted: EncryptionRequest | None, level: int) -> bool:
    """Return whether a copy can reference the source's body instead of writing a new one.

    An SSE-C body is never shared, so that the old customer key cannot decrypt the copy.
    """
    if source.part_count and (source.encryption is not None or level < LEVEL_SAFE_DEFAULTS):
        return False
    if source.encryption is None:
        return wanted is None
    return source.encryption.mode is EncryptionMode.SSE_S3 and isinstance(wanted, ServerKey)
