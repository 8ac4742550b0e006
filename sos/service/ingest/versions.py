"""Stores, revises, deletes and lists imported versions.

Each change is one command. The core puts commands that wait together into one log entry, so a
caller gets few entries by running many changes at once.
"""

from collections.abc import AsyncIterator
from functools import partial
from itertools import chain, islice

from msgspec.structs import replace

from sos.base.crypto.key_wrapping import MasterKeyUnavailable
from sos.base.features import LEVEL_SAFE_DEFAULTS
from sos.base.limits import LIST_KEYS_MAX
from sos.base.timing.clock import Clock
from sos.catalog.rules.buckets.encryption_default import requires_encryption
from sos.catalog.rules.objects.imports import import_refusal
from sos.catalog.schema.commands import (
    DeleteImported,
    ImportVersion,
    PutObjectAcl,
    ReviseImported,
    WholeContent,
)
from sos.catalog.schema.model import (
    AccountId,
    BucketRecord,
    ChecksumAlgorithm,
    Encryption,
    EncryptionMode,
    ObjectRecord,
    Origin,
    Stored,
)
from sos.catalog.schema.results import Rejection, Result, VersionPosition
from sos.catalog.schema.security.encryption import stored_size
from sos.catalog.schema.security.signers import operator_id
from sos.catalog.store.reading.views import View
from sos.service.catalog_access.session import CatalogSession
from sos.service.encryption.key_requests import NoMasterKey, ServerKey
from sos.service.encryption.keys import DataKey, DataKeys
from sos.service.encryption.streams import BodyEncryption
from sos.service.ingest.bodies import CiphertextBody, Splitter, VerifiedBody
from sos.service.ingest.messages import (
    CHANGES_MAX,
    WHOLE_BYTES_MAX,
    ImportedVersion,
    ListedVersion,
    NewVersion,
    Outcome,
    Revision,
    Status,
)
from sos.service.ingest.outcomes import DONE, UNCHANGED, ChangeRefused, outcome_of
from sos.service.ingest.uploads import ImportUploads, parts_of
from sos.service.objects.bodies import BodyStore
from sos.service.objects.multipart import UploadService
from sos.service.objects.requests import UploadBody, UploadDigests
from sos.service.objects.server_side_copy import Copier


class IngestService:
    """The operations on imported versions. The caller has validated their metadata."""

    def __init__(
        self,
        *,
        bodies: BodyStore,
        uploads: UploadService,
        copier: Copier,
        keys: DataKeys,
        encryption: BodyEncryption,
        clock: Clock,
    ) -> None:
        self._bodies = bodies
        self._uploads = ImportUploads(bodies=bodies, uploads=uploads, copier=copier, clock=clock)
        self._copier = copier
        self._keys = keys
        self._encryption = encryption
        self._clock = clock

    async def store(
        self,
        session: CatalogSession,
        bucket: BucketRecord,
        version: NewVersion,
        chunks: AsyncIterator[bytes | memoryview],
    ) -> Outcome:
        """Verify and store one version. After a refusal, ``chunks`` may be partly unread.

        Raises: Unavailable, OutcomeUnknown, and the errors of ``chunks`` except ChangeRefused.
        """
        command = ImportVersion(
            bucket=bucket.name,
            key=version.key,
            origin=version.origin,
            follows=version.follows,
            is_null=version.is_null,
            modified_ms=version.modified_ms,
            now_ms=self._clock.wall_ms(),
            etag=version.etag,
            headers=version.headers,
            tags=version.tags,
            acl=version.acl,
            owner=AccountId(version.owner),
            lock=version.lock,
        )
        try:
            result = await self._store(session, bucket, version, command, chunks)
        except ChangeRefused as refusal:
            return refusal.outcome
        except (NoMasterKey, MasterKeyUnavailable) as error:
            return Outcome(status=Status.NO_MASTER_KEY, reason=str(error))
        is_buried = result in (Rejection.IMPORT_OUT_OF_ORDER, Rejection.WRITTEN_BY_CLIENT)
        if is_buried and await session.read(partial(_has_origin, bucket, version)):
            return UNCHANGED
        return outcome_of(result)

    async def _store(
        self,
        session: CatalogSession,
        bucket: BucketRecord,
        version: NewVersion,
        command: ImportVersion,
        chunks: AsyncIterator[bytes | memoryview],
    ) -> Result:
        self._bodies.check_space()
        if version.is_marker:
            return await session.propose(command)
        key = encryption = None
        if version.ciphertext is not None:
            encryption = await self._under_current_key(version.ciphertext.encryption)
        elif version.needs_encryption or session.peek(lambda v: requires_encryption(v, bucket)):
            key = await self._keys.create(ServerKey(version.kms_label))
            encryption = key.encryption
        whole = replace(command, encryption=encryption)
        if version.size_bytes <= WHOLE_BYTES_MAX and not version.parts:
            return await self._store_whole(session, whole, self._body(version, chunks, key))
        if refusal := await session.check(lambda view: import_refusal(view, bucket, command)):
            return refusal
        async with self._copier.slot(version.size_bytes):
            if not parts_of(version):
                return await self._store_whole(session, whole, self._body(version, chunks, key))
            upload = self._uploads.upload(session, bucket, version, chunks, encryption)
            async with upload as content:
                now_ms = self._clock.wall_ms()
                return await session.propose(replace(command, in_parts=content, now_ms=now_ms))

    async def _under_current_key(self, encryption: Encryption) -> Encryption:
        """Rewrap a data key from a backup. Raises: MasterKeyUnavailable, NoMasterKey."""
        if encryption.mode is EncryptionMode.SSE_C:
            return encryption
        self._keys.open(encryption, None)  # Its error names the master key of the backup.
        if encryption.key_id == await self._keys.master_key_id():
            return encryption
        return await self._keys.rewrap(encryption) or encryption

    def _body(
        self, version: NewVersion, chunks: AsyncIterator[bytes | memoryview], key: DataKey | None
    ) -> UploadBody:
        """Return the bytes to store for a version without parts. ``key`` encrypts them."""
        size_bytes = version.size_bytes
        checksum = version.checksum
        if version.ciphertext is not None:
            assert checksum is not None, "checked by ``check_version``"
            size_bytes = stored_size(size_bytes)
            digests = UploadDigests(md5=version.ciphertext.md5, checksum=checksum)
            pieces = Splitter(chunks, size_bytes).take(size_bytes)
            return CiphertextBody(pieces, size_bytes, digests)
        algorithm = ChecksumAlgorithm.CRC64NVME if checksum is None else checksum.algorithm
        body = self._copier.body(
            Splitter(chunks, size_bytes).take(size_bytes), size_bytes, algorithm
        )
        verified = VerifiedBody(body, version)
        return verified if key is None else self._encryption.of_object(verified, key)

    async def _store_whole(
        self, session: CatalogSession, command: ImportVersion, body: UploadBody
    ) -> Result:
        staged = await self._bodies.stage(body, command.bucket)
        digests = staged.digests
        while True:
            whole = WholeContent(body=staged.body, md5=digests.md5, checksum=digests.checksum)
            result = await staged.commit(session, replace(command, whole=whole))
            if result is not Rejection.HOLDERS_TOO_FEW or not await staged.restage():
                return result

    async def revise(self, session: CatalogSession, bucket: str, revision: Revision) -> Outcome:
        """Change the tags or the lock of a version. Raises: Unavailable, OutcomeUnknown."""
        self._bodies.check_space()
        target = revision.target
        command = ReviseImported(
            bucket=bucket,
            key=target.key,
            version=target.version,
            origin=target.origin,
            now_ms=self._clock.wall_ms(),
            tags=revision.tags,
            lock=revision.lock,
        )
        return outcome_of(await session.propose(command))

    async def put_acl(
        self, session: CatalogSession, bucket: BucketRecord, target: ImportedVersion, acl: str
    ) -> Outcome:
        """Replace the ACL of an imported version. Raises: Unavailable, OutcomeUnknown."""
        record = await session.read(
            lambda view: view.visible_version(bucket, target.key, target.version)
        )
        if record is None or record.origin is None or record.origin.digest != target.origin:
            return outcome_of(Rejection.NO_SUCH_VERSION)
        command = PutObjectAcl(
            access_key=operator_id(bucket.owner),
            bucket=bucket.name,
            key=target.key,
            acl=acl,
            seen_acl=record.acl,
            seen_owner=record.owner,
            version=target.version,
            access_epoch=bucket.access_epoch,
            is_correction=session.peek(lambda view: view.level() >= LEVEL_SAFE_DEFAULTS),
        )
        result = await session.propose(command)
        return DONE if isinstance(result, Stored) else outcome_of(result)

    async def delete(
        self, session: CatalogSession, bucket: str, target: ImportedVersion
    ) -> Outcome:
        """Permanently delete a version. Raises: Unavailable, OutcomeUnknown."""
        command = DeleteImported(
            bucket=bucket,
            key=target.key,
            version=target.version,
            origin=target.origin,
            now_ms=self._clock.wall_ms(),
        )
        return outcome_of(await session.propose(command))

    async def list_versions(
        self,
        session: CatalogSession,
        bucket: BucketRecord,
        prefix: str,
        after: VersionPosition | None,
        *,
        with_acls: bool,
    ) -> tuple[list[ListedVersion], VersionPosition | None]:
        """Return a page of versions, and its end if another page follows."""

        def query(view: View) -> tuple[list[ListedVersion], VersionPosition | None]:
            page = view.list_versions(
                bucket.bucket_id,
                prefix=prefix,
                after=after,
                limit=LIST_KEYS_MAX // 2,
                switch=bucket.switch,
            )
            listed = []
            for entry in page.versions:
                record = view.visible_version(bucket, entry.key, entry.version)
                assert record is not None, "a listed version has no row"
                listed.append(_listed(entry.key, record, with_acl=with_acls))
            return listed, page.last if page.truncated else None

        return await session.read(query)


def _has_origin(bucket: BucketRecord, version: NewVersion, view: View) -> bool:
    """Return whether the key already has a version with the origin of ``version``.

    Older versions are searched too. A repeated request may have stored this version and then newer
    ones in its first attempt.
    """
    current = view.object(bucket.bucket_id, version.key)
    if current is None:
        return False
    older = islice(view.older_versions(bucket.bucket_id, version.key), CHANGES_MAX)
    origins = (record.origin for record in chain([current], older))
    return any(origin is not None and origin.digest == version.origin for origin in origins)


def _listed(key: str, record: ObjectRecord, *, with_acl: bool) -> ListedVersion:
    origin = record.origin or Origin(b"")
    return ListedVersion(
        key=key,
        version=record.version,
        origin=origin.digest or None,
        is_marker=record.is_marker,
        modified_ms=record.modified_ms,
        size_bytes=record.size_bytes,
        etag=record.etag,
        tags=record.tags,
        lock=record.lock,
        has_client_tags=origin.has_client_tags,
        has_client_lock=origin.has_client_lock,
        acl=record.acl if with_acl else "",
    )
