"""Commits transactions. A rename is a transaction with one move."""

import asyncio
import hashlib
from collections.abc import AsyncGenerator
from functools import partial
from typing import Final

from msgspec import Struct

from sos.base.checksum import crc64nvme
from sos.base.errors import BlobLost, NotAllowed, Unavailable
from sos.base.limits import COMMAND_BYTES_MAX, KIB
from sos.base.packing import pack
from sos.base.timing.clock import Clock
from sos.catalog.rules.objects.undo import EarlierState, find_earlier
from sos.catalog.rules.replicas.blob import extents_of_version
from sos.catalog.schema.codec import encode_command
from sos.catalog.schema.commands import FINGERPRINT_BYTES
from sos.catalog.schema.model import (
    AccessKeyId,
    BlobRecord,
    Checksum,
    ChecksumAlgorithm,
    ObjectRecord,
)
from sos.catalog.schema.released.values import headers_fields, source_condition_fields
from sos.catalog.schema.results import Rejection, Result, Transacted, TransactionRefused
from sos.catalog.schema.transaction import (
    CopyKey,
    DeleteKey,
    KeyOperation,
    PutKey,
    Transact,
    UndoKey,
)
from sos.catalog.store.reading.views import View
from sos.service.catalog_access.invocations import Attempt
from sos.service.catalog_access.session import CatalogSession
from sos.service.encryption.key_requests import EncryptionRequest
from sos.service.encryption.keys import DataKeys
from sos.service.encryption.streams import BodyEncryption
from sos.service.objects.bodies import BodyStore, StagedBlob
from sos.service.objects.reader import ObjectReader
from sos.service.objects.requests import UploadBody, UploadDigests
from sos.service.objects.transaction_requests import PutData, Step, TransactionRequest

_DIGEST_BYTES: Final = 16
_WRAPPER_BYTES: Final = KIB  # The space for the fencing token and ``Idempotent``.
_CRC64: Final = ChecksumAlgorithm.CRC64NVME


class TransactionTooLarge(ValueError):
    """The command does not fit into a log entry. Nothing was proposed."""


class Call(Struct, frozen=True):
    """Identifies a transaction across its retries. ``digest`` covers what the client asked for."""

    fingerprint: bytes
    digest: bytes


class Commit(Struct, frozen=True):
    """One attempt of an authorized transaction. ``encryption`` applies to its puts."""

    access_key: AccessKeyId
    bucket: str
    request: TransactionRequest
    call: Call | None
    encryption: EncryptionRequest | None
    may_be_large: bool  # Whether the command could exceed the size of a log entry.


class TransactionService:
    """Turns a request into one ``Transact`` command, and proposes it."""

    def __init__(
        self,
        *,
        bodies: BodyStore,
        reader: ObjectReader,
        keys: DataKeys,
        encryption: BodyEncryption,
        clock: Clock,
    ) -> None:
        self._bodies = bodies
        self._reader = reader
        self._keys = keys
        self._encryption = encryption
        self._clock = clock

    async def identify(
        self,
        session: CatalogSession,
        access_key: AccessKeyId,
        bucket: str,
        request: TransactionRequest,
        invocation_id: str,
    ) -> Call | None:
        """Return the identity of a request that has a token or an SDK invocation id.

        A token may be used for one request only. An invocation id that comes with another request
        starts a new call, as it does for the single operations. Raises: Unavailable.
        """
        if not (request.token or invocation_id):
            return None
        conditions = [
            (required.key, source_condition_fields(required.condition))
            for required in request.conditions
        ]
        digest = _hash(([_step_fields(step) for step in request.steps], conditions), _DIGEST_BYTES)
        name: tuple[object, ...] = ("invocation", invocation_id, digest)
        if request.token:
            # A new bucket with the same name must not answer with a result of the old bucket.
            record = await session.read_unauthorized(lambda view: view.bucket(bucket))
            name = ("token", request.token, record and record.bucket_id)
        return Call(_hash((access_key, bucket, name), FINGERPRINT_BYTES), digest)

    async def saved_result(
        self, session: CatalogSession, access_key: AccessKeyId, call: Call | None, denial: Exception
    ) -> Result:
        """Return the result of an earlier attempt of a call that is denied now.

        A move causes that denial itself if its caller may not learn that the source is missing.
        Raises: ``denial``.
        """
        attempt = Attempt(access_key, call.fingerprint, self._clock.wall_ms()) if call else None
        result = await session.saved_result(attempt, denial)
        return _if_same_request(result, call)

    async def commit(self, session: CatalogSession, commit: Commit) -> Result:
        """Propose the transaction once, and return the result of apply.

        Raises: Unavailable, OutcomeUnknown, NotAllowed, TransactionTooLarge, and Corruption if no
        member has the bytes of a copy's source.
        """
        request = commit.request
        call = commit.call
        if not all(type(step) is DeleteKey for step in request.steps):
            self._bodies.check_space()
        await self._check_sources(session, commit)
        blobs: list[StagedBlob] = []
        try:
            operations: list[KeyOperation] = [
                await self._stage(step, commit, blobs) if isinstance(step, PutData) else step
                for step in request.steps
            ]
            command = Transact(
                access_key=commit.access_key,
                bucket=commit.bucket,
                modified_ms=self._clock.wall_ms(),
                operations=tuple(operations),
                conditions=request.conditions,
                request_digest=call.digest if call else b"",
            )
            if commit.may_be_large and not _fits_entry(command):
                raise TransactionTooLarge
            attempt = (
                Attempt(commit.access_key, call.fingerprint, command.modified_ms) if call else None
            )
            result = await session.propose(command, attempt)
        except Unavailable, NotAllowed, TransactionTooLarge:
            await self._drop(blobs)
            raise
        if not isinstance(result, Transacted) and result is not Rejection.BLOB_ALREADY_NAMED:
            await self._drop(blobs)
        return _if_same_request(result, call)

    async def _stage(self, put: PutData, commit: Commit, blobs: list[StagedBlob]) -> PutKey:
        """Prepare a put's body. Encryption can make it too large to be stored inline."""
        upload: UploadBody = _Data(put.data)
        encryption = None
        if commit.encryption is not None:
            key = await self._keys.create(commit.encryption)
            upload = self._encryption.of_object(upload, key)
            encryption = key.encryption
        staged = await self._bodies.stage(upload, commit.bucket)
        if isinstance(staged, StagedBlob):
            blobs.append(staged)
        return PutKey(
            key=put.key,
            body=staged.body,
            md5=staged.digests.md5,
            checksum=staged.digests.checksum,
            headers=put.headers,
            encryption=encryption,
            acl=put.acl,
            own_objects_only=put.own_objects_only,
        )

    async def _drop(self, blobs: list[StagedBlob]) -> None:
        for blob in blobs:
            await self._bodies.drop(blob.written)

    async def _check_sources(self, session: CatalogSession, commit: Commit) -> None:
        """Raise Corruption if a source has no replica left, so that it replaces no good object."""
        sources = {step.source for step in commit.request.steps if isinstance(step, CopyKey)}
        undos = [step for step in commit.request.steps if isinstance(step, UndoKey)]
        if not (sources or undos):
            return

        def find_sources(view: View) -> list[ObjectRecord]:
            bucket = session.lookups.bucket(view, commit.bucket)
            if bucket is None:
                return []
            records = [view.object(bucket.bucket_id, key) for key in sources]
            states = (find_earlier(view, bucket, undo) for undo in undos)
            records += [state.record for state in states if isinstance(state, EarlierState)]
            return [record for record in records if record is not None and not record.inline]

        if await self._without_replicas(session, session.peek(find_sources)):
            current = await session.read_unauthorized(find_sources)
            for blob in await self._without_replicas(session, current):
                if await self._reader.is_lost(blob):
                    raise BlobLost("no member has the source's bytes")

    async def _without_replicas(
        self, session: CatalogSession, records: list[ObjectRecord]
    ) -> list[BlobRecord]:
        def query(record: ObjectRecord, view: View) -> list[BlobRecord]:
            return self._reader.without_replicas(view, extents_of_version(view, record))

        blobs = []
        for record in records:
            blobs += session.peek(partial(query, record))
            if record.manifest is not None:
                await asyncio.sleep(0)  # Each source can have 10,000 parts.
        return blobs


class _Data:
    """An ``UploadBody`` that is already in memory."""

    __slots__ = ("_data", "expected_bytes")

    def __init__(self, data: bytes) -> None:
        self._data = data
        self.expected_bytes = len(data)

    async def __aiter__(self) -> AsyncGenerator[bytes]:
        yield self._data

    async def read_whole(self) -> bytes:
        return self._data

    def digests(self) -> UploadDigests:
        checksum = Checksum(algorithm=_CRC64, digest=crc64nvme(self._data).to_bytes(8, "big"))
        return UploadDigests(hashlib.md5(self._data, usedforsecurity=False).digest(), checksum)


def _fits_entry(command: Transact) -> bool:
    return len(encode_command(command)) <= COMMAND_BYTES_MAX - _WRAPPER_BYTES


def _if_same_request(result: Result, call: Call | None) -> Result:
    """Refuse a saved result that belongs to another request with the same token."""
    if call is None or not isinstance(result, Transacted | TransactionRefused):
        return result
    return result if result.request_digest == call.digest else Rejection.TOKEN_REUSED


def _step_fields(step: Step) -> tuple[object, ...]:
    if isinstance(step, PutData):
        return "put", step.key, step.data, headers_fields(step.headers)
    if isinstance(step, DeleteKey):
        return "delete", step.key
    if isinstance(step, UndoKey):
        return "undo", step.key, step.change, source_condition_fields(step.replaced)
    condition = source_condition_fields(step.source_condition)
    return "move" if step.is_move else "copy", step.key, step.source, condition


def _hash(fields: object, size_bytes: int) -> bytes:
    return hashlib.blake2b(pack(fields), digest_size=size_bytes).digest()
