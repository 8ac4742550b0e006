"""Stores the bytes of a large imported version as the parts of an ordinary multipart upload.

The id of such an upload ends with a fixed mark in place of random bytes. If a gateway dies before
it can abort the upload, the next import of the key or ``abort_idle_uploads`` finds it by that mark.
"""

import asyncio
import hashlib
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from functools import partial
from typing import TYPE_CHECKING, Final

from sos.base.errors import OutcomeUnknown, Unavailable
from sos.base.limits import GIB, LIST_KEYS_MAX, OBJECT_BYTES_MAX, PARTS_MAX
from sos.base.reporting.telemetry import log
from sos.base.timing.clock import Clock
from sos.catalog.rules.objects.multipart import whole_algorithm
from sos.catalog.rules.trusted_time import age_start_ms
from sos.catalog.schema.commands import AbortUpload, CreateUpload, ListedPart, PartsContent
from sos.catalog.schema.fields import FULL_ALGORITHMS, NO_HEADERS
from sos.catalog.schema.model import (
    BucketRecord,
    ChecksumAlgorithm,
    Encryption,
    Stored,
    UploadId,
    UploadRecord,
)
from sos.catalog.schema.results import Done, Result, UploadCreated
from sos.catalog.schema.security.encryption import stored_size
from sos.catalog.schema.security.signers import operator_id
from sos.catalog.store.reading.views import View
from sos.service.catalog_access.client import CatalogClient
from sos.service.catalog_access.session import CatalogSession
from sos.service.ingest.bodies import (
    CiphertextBody,
    Splitter,
    VerifiedBody,
    check_etag,
    has_md5_etag,
)
from sos.service.ingest.messages import NewVersion, Part, Status
from sos.service.ingest.outcomes import ChangeRefused, outcome_of
from sos.service.objects.requests import ObjectRef, UploadDigests

if TYPE_CHECKING:
    from sos.service.objects.bodies import BodyStore
    from sos.service.objects.multipart import UploadService
    from sos.service.objects.server_side_copy import Copier

_IMPORT_MARK: Final = b"imported"
IDLE_UPLOAD_MS: Final = 3600 * 1000  # An import that stores no part for this long has died.
_EARLIER_MAX: Final = 16  # The uploads of a key that a new import examines.


def parts_of(version: NewVersion, part_bytes: int | None = None) -> tuple[Part, ...]:
    """Return the parts in which a version is stored, or () if it is stored as one body.

    Clients see an object's parts and mirrors compare them, so a version is split only if S3 does
    not allow it as one body. ``part_bytes`` is the preferred size for that.
    """
    size_bytes = version.size_bytes
    if version.parts or size_bytes <= OBJECT_BYTES_MAX:
        return version.parts
    step = max(part_bytes or GIB, -(-size_bytes // PARTS_MAX))
    return tuple(
        Part(number=number, size_bytes=min(step, size_bytes - start))
        for number, start in enumerate(range(0, size_bytes, step), 1)
    )


class ImportUploads:
    """Creates, fills and aborts the uploads of imported versions."""

    def __init__(
        self, *, bodies: BodyStore, uploads: UploadService, copier: Copier, clock: Clock
    ) -> None:
        self._bodies = bodies
        self._uploads = uploads
        self._copier = copier
        self._clock = clock

    @asynccontextmanager
    async def upload(
        self,
        session: CatalogSession,
        bucket: BucketRecord,
        version: NewVersion,
        chunks: AsyncIterator[bytes | memoryview],
        encryption: Encryption | None,
    ) -> AsyncIterator[PartsContent]:
        """Store and verify all parts. At exit, abort the upload unless it has been completed.

        Raises: ChangeRefused, Unavailable, OutcomeUnknown, and the errors of ``chunks``.
        """
        target = ObjectRef(operator_id(bucket.owner), bucket.name, version.key)
        for earlier in session.peek(partial(_uploads_of_key, bucket, version.key)):
            await self._uploads.abort(session, target, earlier)
        upload = await self._create(session, target, version, encryption)
        try:
            fill = self._fill if version.ciphertext is None else self._fill_with_ciphertext
            yield await fill(session, target, upload, version, chunks)
        finally:
            with suppress(Unavailable, OutcomeUnknown):  # ``abort_idle_uploads`` tries again.
                # If this view is stale, apply finds the upload finished and changes nothing.
                if session.peek(lambda view: view.upload(upload.upload)) is not None:
                    await asyncio.shield(self._uploads.abort(session, target, upload.upload))

    async def _create(
        self,
        session: CatalogSession,
        target: ObjectRef,
        version: NewVersion,
        encryption: Encryption | None,
    ) -> UploadRecord:
        checksum = version.checksum
        algorithm = None if checksum is None else checksum.algorithm
        if not version.is_composite and algorithm not in FULL_ALGORITHMS:
            algorithm = None
        created = await session.propose(
            CreateUpload(
                access_key=target.access_key,
                bucket=target.bucket,
                key=target.key,
                random=_IMPORT_MARK,
                initiated_ms=self._clock.wall_ms(),
                headers=NO_HEADERS,
                algorithm=algorithm,
                composite=version.is_composite,
                encryption=encryption,
            )
        )
        if not isinstance(created, UploadCreated):
            raise _refused(created)
        upload = await session.read(lambda view: view.upload(created.upload))
        if upload is None:
            raise Unavailable("a client aborted the upload of the import")
        return upload

    async def _fill(
        self,
        session: CatalogSession,
        target: ObjectRef,
        upload: UploadRecord,
        version: NewVersion,
        chunks: AsyncIterator[bytes | memoryview],
    ) -> PartsContent:
        size_bytes = version.size_bytes
        checksum = version.checksum
        if has_md5_etag(version) or (checksum is not None and upload.algorithm is None):
            # These digests cannot be computed from the digests of the parts.
            of_whole = ChecksumAlgorithm.CRC64NVME if checksum is None else checksum.algorithm
            whole = Splitter(chunks, size_bytes).take(size_bytes)
            chunks = aiter(VerifiedBody(self._copier.body(whole, size_bytes, of_whole), version))
        splitter = Splitter(chunks, size_bytes)
        algorithm = upload.algorithm or whole_algorithm(upload)
        assert algorithm is not None, "an upload without an algorithm has a FULL_OBJECT checksum"
        listed = []
        md5s = hashlib.md5(usedforsecurity=False)
        for part in parts_of(version, self._bodies.part_bytes(target.bucket)):
            body = self._copier.body(splitter.take(part.size_bytes), part.size_bytes, algorithm)
            stored = await self._uploads.put_part(
                session, target, upload, part.number, body, is_checksum_sent=upload.composite
            )
            listed.append(_listed(upload, part, stored))
            md5s.update(body.digests().md5)
        if version.parts and version.is_etag_digest and not has_md5_etag(version):
            check_etag(version, f"{md5s.hexdigest()}-{len(listed)}")
        return PartsContent(upload=upload.upload, parts=tuple(listed), checksum=checksum)

    async def _fill_with_ciphertext(
        self,
        session: CatalogSession,
        target: ObjectRef,
        upload: UploadRecord,
        version: NewVersion,
        chunks: AsyncIterator[bytes | memoryview],
    ) -> PartsContent:
        assert version.ciphertext is not None
        splitter = Splitter(chunks, sum(stored_size(part.size_bytes) for part in version.parts))
        listed = []
        for part, encrypted in zip(version.parts, version.ciphertext.parts, strict=True):
            if encrypted.checksum.algorithm is not (upload.algorithm or whole_algorithm(upload)):
                raise ChangeRefused(Status.INVALID, "a part has another type of checksum")
            size_bytes = stored_size(part.size_bytes)
            digests = UploadDigests(md5=encrypted.md5, checksum=encrypted.checksum)
            stored = await self._uploads.put_stored_part(
                session,
                target,
                upload,
                part.number,
                CiphertextBody(splitter.take(size_bytes), size_bytes, digests),
                is_checksum_sent=upload.composite,
                salt=encrypted.salt,
            )
            listed.append(_listed(upload, part, stored))
        return PartsContent(upload=upload.upload, parts=tuple(listed), checksum=version.checksum)


def _listed(upload: UploadRecord, part: Part, stored: Result) -> ListedPart:
    """Return a part's entry for the completion. Raises: ChangeRefused, Unavailable."""
    if not isinstance(stored, Stored):
        raise _refused(stored)
    sent = stored.checksum if upload.composite else None
    return ListedPart(number=part.number, etag=stored.etag, checksum=sent)


def _refused(result: Result) -> ChangeRefused:
    outcome = outcome_of(result)
    return ChangeRefused(outcome.status, outcome.reason)


def _uploads_of_key(bucket: BucketRecord, key: str, view: View) -> list[UploadId]:
    page = view.list_uploads(bucket.bucket_id, prefix=key, limit=_EARLIER_MAX)
    return [upload.upload for upload in page.uploads if upload.key == key and _is_import(upload)]


def _is_import(upload: UploadRecord) -> bool:
    return upload.upload.endswith(_IMPORT_MARK)


async def abort_idle_uploads(catalog: CatalogClient, now_ms: int) -> None:
    """Abort the uploads that dead imports left behind. Raises: Unavailable, OutcomeUnknown."""
    buckets = catalog.peek(
        lambda view: [bucket for bucket in view.buckets() if bucket.upload_count]
    )
    for bucket in buckets:
        after: tuple[str, UploadId | None] | None = ("", None)
        while after is not None:
            idle, after = catalog.peek(partial(_find_idle, bucket, after, now_ms))
            for upload in idle:
                abort = AbortUpload(
                    access_key=operator_id(bucket.owner),
                    bucket=bucket.name,
                    key=upload.key,
                    upload=upload.upload,
                    aborted_ms=now_ms,
                    access_epoch=bucket.access_epoch,
                )
                if isinstance(await catalog.propose(abort), Done):
                    log.info("ingest.upload.aborted", bucket=bucket.name)
            await asyncio.sleep(0)  # Let requests run.


def _find_idle(
    bucket: BucketRecord, after: tuple[str, UploadId | None], now_ms: int, view: View
) -> tuple[list[UploadRecord], tuple[str, UploadId | None] | None]:
    """Return the idle imports on the next page, and the position of the page after it."""
    page = view.list_uploads(
        bucket.bucket_id, after_key=after[0], after_upload=after[1], limit=LIST_KEYS_MAX
    )
    idle = []
    for upload in filter(_is_import, page.uploads):
        times_ms = (part.modified_ms for part in view.parts(upload.upload).values())
        last_ms = age_start_ms(view, max(times_ms, default=upload.initiated_ms))
        if now_ms - last_ms > IDLE_UPLOAD_MS:
            idle.append(upload)
    return idle, (page.last_key, page.last_upload) if page.truncated else None
