"""Presents the bytes of an imported version as uploads, verifies them, and reads them back."""

import asyncio
import hashlib
import re
from collections.abc import AsyncGenerator, AsyncIterator
from contextlib import aclosing
from typing import TYPE_CHECKING, Final

from sos.base.crypto.key_wrapping import MasterKeyUnavailable
from sos.base.errors import Corruption
from sos.catalog.schema.results import Rejection
from sos.service.catalog_access.session import CatalogSession
from sos.service.encryption.key_requests import CustomerKeyError
from sos.service.ingest.messages import NewVersion, Status
from sos.service.ingest.outcomes import ChangeRefused
from sos.service.objects.requests import ObjectRef, UploadBody, UploadDigests

if TYPE_CHECKING:
    from sos.service.objects.reader import ObjectReader

_MD5_ETAG: Final = re.compile(r"[0-9a-fA-F]{32}")


def has_md5_etag(version: NewVersion) -> bool:
    """Return whether the version's ETag must be the MD5 of its whole body."""
    return version.is_etag_digest and _MD5_ETAG.fullmatch(version.etag) is not None


def check_digests(version: NewVersion, digests: UploadDigests) -> None:
    """Compare the digests of a whole body with those of its source. Raises: ChangeRefused."""
    if has_md5_etag(version):
        check_etag(version, digests.md5.hex())
    if not version.is_composite and version.checksum not in (None, digests.checksum):
        raise ChangeRefused(Status.BAD_DIGEST, "the body differs from its checksum")


def check_etag(version: NewVersion, computed: str) -> None:
    """Raise ChangeRefused unless ``computed`` is the ETag that the source gave."""
    if version.etag.lower() != computed:
        reason = f"the body has the ETag {computed}, but the source gives {version.etag}"
        raise ChangeRefused(Status.BAD_DIGEST, reason)


class VerifiedBody:
    """An ``UploadBody`` that raises ChangeRefused at its end if it differs from ``version``."""

    def __init__(self, body: UploadBody, version: NewVersion) -> None:
        self.expected_bytes = body.expected_bytes
        self.digests = body.digests
        self._body = body
        self._version = version

    async def __aiter__(self) -> AsyncGenerator[bytes | memoryview]:
        async with aclosing(aiter(self._body)) as chunks:
            async for chunk in chunks:
                yield chunk
                del chunk  # Its block counts as upload memory while the client is awaited.
        check_digests(self._version, self.digests())

    async def read_whole(self) -> bytes:
        data = await self._body.read_whole()
        check_digests(self._version, self.digests())
        return data


class CiphertextBody:
    """An ``UploadBody`` of bytes that are already encrypted, with the digests of the plaintext."""

    def __init__(
        self, chunks: AsyncIterator[memoryview], size_bytes: int, digests: UploadDigests
    ) -> None:
        self.expected_bytes = size_bytes
        self._chunks = chunks
        self._digests = digests

    async def __aiter__(self) -> AsyncGenerator[bytes]:
        async for view in self._chunks:
            yield bytes(view)

    async def read_whole(self) -> bytes:
        return b"".join([chunk async for chunk in self])

    def digests(self) -> UploadDigests:
        return self._digests


class Splitter:
    """Cuts a stream of exactly ``size_bytes`` into consecutive pieces."""

    def __init__(self, chunks: AsyncIterator[bytes | memoryview], size_bytes: int) -> None:
        self._chunks = chunks
        self._left_bytes = size_bytes
        self._rest = memoryview(b"")

    async def take(self, size_bytes: int) -> AsyncGenerator[memoryview]:
        """Yield the next ``size_bytes``. The last piece ends only after the stream has ended.

        Raises: ChangeRefused if the stream is too short or too long, and the stream's errors.
        """
        self._left_bytes -= size_bytes
        while size_bytes:
            if not await self._fill():
                raise ChangeRefused(Status.BAD_DIGEST, "the body is shorter than its size")
            piece = self._rest[:size_bytes]
            self._rest = self._rest[size_bytes:]
            size_bytes -= len(piece)
            yield piece
        if not self._left_bytes and await self._fill():
            raise ChangeRefused(Status.BAD_DIGEST, "the body is longer than its size")

    async def _fill(self) -> bool:
        """Return whether any bytes are left."""
        while not self._rest:
            chunk = await anext(self._chunks, None)
            if chunk is None:
                return False
            self._rest = memoryview(chunk)
        return True


async def sha256_of(reader: ObjectReader, session: CatalogSession, target: ObjectRef) -> bytes:
    """Return the SHA-256 of a version's plaintext. Raises: ChangeRefused, Unavailable."""
    found = await reader.find(session, target, with_body=True)
    if isinstance(found, Rejection):
        raise ChangeRefused(Status.NOT_FOUND, "the version does not exist")
    running = hashlib.sha256()
    try:
        chunks = reader.read(session, reader.unlock(found, None), 0, found.record.size_bytes)
        async with aclosing(chunks):
            async for chunk in chunks:
                running.update(chunk)
                await asyncio.sleep(0)  # Let requests run.
    except CustomerKeyError as error:
        raise ChangeRefused(Status.BODY_FAILED, "it is encrypted with SSE-C") from error
    except (Corruption, MasterKeyUnavailable) as error:
        raise ChangeRefused(Status.BODY_FAILED, str(error)) from error
    return running.digest()
