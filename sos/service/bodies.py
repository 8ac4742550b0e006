"""Bytes first, then one command that names them: what every upload shares, of objects and of parts (design 5).

Blobs of a command that was certainly refused are dropped at once, after an unknown outcome never: the sweep decides then.
"""

from __future__ import annotations

from contextlib import aclosing
from typing import TYPE_CHECKING, Final

from sos.base.errors import (
    Corruption,
    MembersChanged,
    NoMajority,
    NotAllowed,
    StorageFull,
    Unavailable,
)
from sos.base.limits import INLINE_BYTES_MAX
from sos.blob.ids import BlobIds
from sos.catalog.schema.model import BlobBody, BlobId, InlineBody
from sos.catalog.schema.results import Rejection

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Awaitable, Callable

    from sos.base.clock import IdSource
    from sos.blob.fanout import WrittenBlob
    from sos.blob.quorum_writer import BlobWriter
    from sos.blob.reader import BlobReader, BlobStream
    from sos.catalog.schema.model import Body
    from sos.catalog.schema.results import Result
    from sos.service.catalog_client import CatalogAccess
    from sos.service.peers import MemberAddresses
    from sos.service.requests import UploadBody, UploadDigests

    Buffer = bytes | memoryview
    Propose = Callable[[Body | None, UploadDigests], Awaitable[Result]]

# Needed for another attempt; or an object has it, whatever brought that about.
_KEEP_BLOB: Final = frozenset({Rejection.HOLDERS_TOO_FEW, Rejection.BLOB_ALREADY_NAMED})
_HOLDER_ATTEMPTS_MAX: Final = 4  # the member list changed under a write; more than once is rare


class BodyStore:
    """Makes uploaded bytes durable, and lets a command name them."""

    def __init__(
        self,
        access: CatalogAccess,
        *,
        members: MemberAddresses,
        writer: BlobWriter,
        reader: BlobReader,
        ids: IdSource,
    ) -> None:
        self._access = access
        self._members = members
        self._writer = writer
        self._reader = reader
        self._ids = BlobIds(ids)

    def check_room(self, *, for_blob: bool = False) -> None:
        """For new rows of the catalog, or for a file, too. Raises: StorageFull."""
        state = self._access.link.state
        if state.is_disk_low and (for_blob or not state.takes_rows):
            raise StorageFull("the disk is nearly full")

    async def store(self, body: UploadBody, propose: Propose) -> Result:
        """The result of ``propose``, called with the durable body. ``body``'s own errors pass through.

        Raises: Unavailable, OutcomeUnknown.
        """
        self.check_room()
        expected = body.expected_bytes
        if expected is not None and expected <= INLINE_BYTES_MAX:
            blob = self._ids.of_inline_body(self._access.link.applied_index)
            return await self._store_inline(propose, blob, body, await body.read_whole())
        blob = self._new_blob_id()
        async with aclosing(aiter(body)) as chunks:  # it may hold a turn, which others wait for
            if expected is not None:
                return await self._store_blob(propose, blob, body, chunks)
            head: list[Buffer] = []
            size = 0
            async for chunk in chunks:
                head.append(chunk)
                size += len(chunk)
                if size > INLINE_BYTES_MAX:
                    return await self._store_blob(propose, blob, body, _chain(head, chunks))
            return await self._store_inline(propose, blob, body, b"".join(head))

    async def _store_inline(
        self, propose: Propose, blob: BlobId, body: UploadBody, data: bytes
    ) -> Result:
        return await propose(InlineBody(blob=blob, data=data) if data else None, body.digests())

    async def _store_blob(
        self, propose: Propose, blob: BlobId, body: UploadBody, chunks: AsyncIterator[Buffer]
    ) -> Result:
        self.check_room(for_blob=True)
        written = await self._write_blob(blob, chunks)
        digests = body.digests()
        for _ in range(_HOLDER_ATTEMPTS_MAX):
            result = await self._propose_blob(propose, written, digests)
            if result is not Rejection.HOLDERS_TOO_FEW:
                return result
            written = await self._write_again(written)
        await self._drop(written)
        return Rejection.HOLDERS_TOO_FEW

    async def _write_blob(self, blob: BlobId, chunks: AsyncIterator[Buffer]) -> WrittenBlob:
        members, quorum = self._members.staying(), self._access.link.state.write_quorum
        try:
            return await self._writer.write(chunks, blob_id=blob, members=members, quorum=quorum)
        except NoMajority as error:
            if self._members.staying() != members:
                raise MembersChanged(f"the members changed meanwhile: {error}") from error
            raise

    async def _write_again(self, written: WrittenBlob) -> WrittenBlob:
        """The same bytes on a write quorum of the members of now, as a new blob.

        A new id and not more copies of the old one: whoever left the list in between cannot hold it.
        Raises: Unavailable: certainly nothing was stored.
        """
        try:
            stream = await self._reader.open(
                blob_id=written.blob_id,
                size_bytes=written.size_bytes,
                crc64=written.crc64,
                holders=self._members.of(frozenset(written.holders)),
            )
            async with stream:
                return await self._write_blob(self._new_blob_id(), _as_bytes(stream))
        except Corruption as error:
            raise MembersChanged("the members that held the bytes are gone") from error
        finally:
            await self._drop(written)

    async def _propose_blob(
        self, propose: Propose, written: WrittenBlob, digests: UploadDigests
    ) -> Result:
        body = BlobBody(
            blob=written.blob_id,
            size_bytes=written.size_bytes,
            crc64=written.crc64,
            holders=written.holders,
        )
        try:
            result = await propose(body, digests)
        except (Unavailable, NotAllowed):
            await self._drop(written)
            raise
        if isinstance(result, Rejection) and result not in _KEEP_BLOB:
            await self._drop(written)
        return result

    async def _drop(self, written: WrittenBlob) -> None:
        await self._writer.drop(written.blob_id, self._members.all())

    def _new_blob_id(self) -> BlobId:
        return self._ids.of_file(self._access.link.applied_index)


async def _as_bytes(stream: BlobStream) -> AsyncIterator[bytes]:
    async for view in stream:
        yield bytes(view)


async def _chain(head: list[Buffer], rest: AsyncIterator[Buffer]) -> AsyncIterator[Buffer]:
    for chunk in head:
        yield chunk
    async for chunk in rest:
        yield chunk
