"""Stages the body of an object or part, so that a command can reference it.

A small body travels inside the command. A larger one is first written as a blob, either as all of
its fragments or to a write quorum. That blob is dropped only if its command was certainly rejected.
After an unknown outcome it stays, and garbage collection decides. See
docs/internals/blob-lifecycle.md.
"""

from collections.abc import AsyncIterator, Awaitable
from contextlib import aclosing
from functools import partial
from typing import Final

from sos.base.disk_health import DEADLINE_WAIT_S
from sos.base.errors import (
    Corruption,
    MembersChanged,
    NoMajority,
    NotAllowed,
    SlowDisk,
    StorageFull,
    Unavailable,
)
from sos.base.limits import INLINE_BYTES_MAX
from sos.base.timing.clock import IdSource
from sos.blob.fanout import WrittenBlob
from sos.blob.ids import BlobIds
from sos.blob.quorum_writer import BlobWriter
from sos.blob.reader import BlobReader
from sos.catalog.rules.replicas.placement import placement_policy
from sos.catalog.schema.commands import Command
from sos.catalog.schema.model import BlobBody, BlobId, InlineBody
from sos.catalog.schema.replicas.placement import PlacementPolicy
from sos.catalog.schema.results import Rejection, Result
from sos.link.client import CoreLink
from sos.service.catalog_access.invocations import Attempt
from sos.service.catalog_access.session import CatalogSession
from sos.service.objects.encoder import Buffer, Encoder, Replicate
from sos.service.objects.requests import UploadBody, UploadDigests
from sos.service.objects.server_side_copy import one_piece
from sos.service.objects.upload_space import NewBlob, UploadSpace, does_not_fit
from sos.service.replicas.peers import MemberAddresses
from sos.service.replicas.placed_writer import PlacedWriter, as_bytes
from sos.service.replicas.write_window import WriteWindow

# The rejections after which the blob is not dropped. After HOLDERS_TOO_FEW, the retry copies its
# bytes. After BLOB_ALREADY_NAMED, an object may reference it.
_KEEP_BLOB: Final = frozenset({Rejection.HOLDERS_TOO_FEW, Rejection.BLOB_ALREADY_NAMED})
_ATTEMPTS_MAX: Final = 4  # The members or the policy rarely change twice during one write.


class StagedInline:
    """A verified body that is small enough to travel in the command. ``body`` is None if empty."""

    __slots__ = ("body", "digests")

    def __init__(self, blob: BlobId, data: bytes, digests: UploadDigests) -> None:
        self.body = InlineBody(blob=blob, data=data) if data else None
        self.digests = digests

    def commit(
        self, session: CatalogSession, command: Command, attempt: Attempt | None = None
    ) -> Awaitable[Result]:
        """Propose the command that contains this body."""
        return session.propose(command, attempt)

    async def restage(self) -> bool:
        """Return False, because an inline body has no replicas to write again."""
        return False


class StagedBlob:
    """A verified body that is durable, and that no command references yet."""

    def __init__(self, store: BodyStore, written: WrittenBlob, digests: UploadDigests) -> None:
        self._store = store
        self._attempts_left = _ATTEMPTS_MAX
        self._policy: PlacementPolicy | None = None  # The policy that rejected the holders.
        self.written = written
        self.digests = digests

    @property
    def body(self) -> BlobBody:
        """The reference to put into the command. It changes with each ``restage``."""
        written = self.written
        return BlobBody(
            blob=written.blob_id,
            size_bytes=written.size_bytes,
            crc64=written.crc64,
            holders=written.holders,
            scheme=written.scheme,
            fragments=written.fragments,
        )

    async def commit(
        self, session: CatalogSession, command: Command, attempt: Attempt | None = None
    ) -> Result:
        """Propose the command that references the blob. Drop the blob if it certainly failed.

        After HOLDERS_TOO_FEW the blob is kept, and the caller must call ``restage``.
        """
        try:
            result = await session.propose(command, attempt)
            self._store.count_commit(self.written, result)
            if result is Rejection.HOLDERS_TOO_FEW:
                # The rejection can arrive before the entry that changed the policy or the members.
                self._policy = await session.read_unauthorized(placement_policy)
        except Unavailable, NotAllowed:
            await self._store.drop(self.written)
            raise
        if isinstance(result, Rejection) and result not in _KEEP_BLOB:
            await self._store.drop(self.written)
        return result

    async def restage(self) -> bool:
        """Replace the blob after HOLDERS_TOO_FEW. Return False if the attempts are used up.

        The rejected blob is dropped in every case. Raises: Unavailable.
        """
        rejected = self.written
        self._attempts_left -= 1
        try:
            if not self._attempts_left:
                return False
            self.written = await self._store.rewrite(rejected, self._policy)
            return True
        finally:
            await self._store.drop(rejected)


class BodyStore:
    """Receives uploaded bytes and makes them ready for a command."""

    def __init__(
        self,
        link: CoreLink,
        *,
        members: MemberAddresses,
        writer: BlobWriter,
        reader: BlobReader,
        ids: IdSource,
        encoder: Encoder | None = None,
    ) -> None:
        self._encoder = encoder
        self._link = link
        self._members = members
        self._writer = writer
        self._placed = PlacedWriter(members, writer, reader)
        self._ids = BlobIds(ids)
        self._window = WriteWindow(self._are_disks_slow)
        self.space = UploadSpace(members, encoder)

    def check_space(self, *, for_blob: bool = False) -> None:
        """Check for disk space for new catalog rows, or also for a blob. Raises: StorageFull."""
        state = self._link.state
        if state.is_disk_low and (for_blob or not state.takes_rows):
            raise StorageFull("the disk is nearly full")

    def check_room(self, bucket: str, size_bytes: int) -> None:
        """Check that a body of at least this size can fit. Raises: BodyDoesNotFit."""
        if size_bytes > INLINE_BYTES_MAX:
            scheme = None if self._encoder is None else self._encoder.scheme_for(bucket)
            self.space.check(NewBlob(self._new_blob_id(), size_bytes, scheme))

    async def stage(self, upload: UploadBody, bucket: str) -> StagedInline | StagedBlob:
        """Read and verify the whole upload, and write it as a blob unless it is small.

        Raises: Unavailable, and the errors of ``upload``.
        """
        self.check_space()
        expected = upload.expected_bytes
        if expected is not None and expected <= INLINE_BYTES_MAX:
            blob = self._ids.of_inline_body(self._link.applied_index)
            return StagedInline(blob, await upload.read_whole(), upload.digests())
        blob = self._new_blob_id()
        # The iterator may hold an upload slot that other requests wait for, so always close it.
        async with aclosing(aiter(upload)) as chunks:
            if expected is not None:
                return await self._stage_blob(blob, bucket, upload, chunks)
            head: list[Buffer] = []
            size = 0
            async for chunk in chunks:
                head.append(chunk)
                size += len(chunk)
                del chunk  # ``_chain`` releases it.
                if size > INLINE_BYTES_MAX:
                    return await self._stage_blob(blob, bucket, upload, _chain(head, chunks))
            return StagedInline(blob, b"".join(head), upload.digests())

    async def try_upload(self) -> None:
        """Write the smallest blob as an upload would, and drop it. Raises: Unavailable."""
        self.check_space(for_blob=True)
        data = bytes(INLINE_BYTES_MAX + 1)
        write = partial(self._write_blob, self._new_blob_id(), size_bytes=len(data))
        await self.drop(await self._window.run(write, one_piece(data)))

    def part_bytes(self, bucket: str) -> int | None:
        """See ``Encoder.part_bytes``."""
        return None if self._encoder is None else self._encoder.part_bytes(bucket)

    def count_commit(self, written: WrittenBlob, result: Result) -> None:
        """Count an encoded body, unless its write was rejected for another reason."""
        if self._encoder is None or written.scheme is None:
            return
        is_listed = not isinstance(result, Rejection)
        if is_listed or result is Rejection.HOLDERS_TOO_FEW:
            self._encoder.count_commit(is_listed=is_listed)

    async def rewrite(self, written: WrittenBlob, policy: PlacementPolicy | None) -> WrittenBlob:
        """Write the same bytes as a new blob to a write quorum of the current members.

        The new id ensures that no member that has left in the meantime holds the blob.
        ``policy`` is the catalog's, which the link's may still trail. Raises: Unavailable.
        """
        try:
            async with await self._placed.open(written) as stream:
                return await self._write_blob(
                    self._new_blob_id(), as_bytes(stream), written.size_bytes, policy
                )
        except Corruption as error:
            raise MembersChanged("the members that held the bytes are gone") from error

    async def drop(self, written: WrittenBlob) -> None:
        """Delete the files of a blob that no command can ever reference."""
        if written.scheme is not None:
            await self._placed.drop_fragments(written)
            return
        members = self._members.all()
        policy = self._link.state.policy
        if policy.replicas is not None:
            targets = self._members.placement(policy).targets(written.blob_id)
            members = self._members.of(
                frozenset((*written.holders, *written.unconfirmed, *targets))
            )
        await self._writer.drop(written.blob_id, members, written.unconfirmed)

    async def _stage_blob(
        self, blob: BlobId, bucket: str, upload: UploadBody, chunks: AsyncIterator[Buffer]
    ) -> StagedBlob:
        self.check_space(for_blob=True)
        encoder = self._encoder
        size_bytes = upload.expected_bytes
        scheme = None if encoder is None else encoder.scheme_for(bucket)
        new = NewBlob(blob, size_bytes, scheme)
        self.space.check(new)
        replicate = partial(self._write_blob, blob, size_bytes=size_bytes)
        write: Replicate = replicate
        if encoder is not None and scheme is not None:
            write = partial(
                encoder.write, blob, size_bytes=size_bytes, scheme=scheme, replicate=replicate
            )
        try:
            return StagedBlob(self, await self._window.run(write, chunks), upload.digests())
        except (StorageFull, NoMajority) as error:  # A full member can also look unreachable.
            self.space.note_refusal(new)
            if size_bytes and isinstance(error, StorageFull) and self.space.report():
                raise does_not_fit(size_bytes) from error
            raise

    def _are_disks_slow(self) -> bool:
        return self._link.is_disk_behind(DEADLINE_WAIT_S) or self._link.is_delayed_by_disks()

    async def _write_blob(
        self,
        blob: BlobId,
        chunks: AsyncIterator[Buffer],
        size_bytes: int | None,
        policy: PlacementPolicy | None = None,
    ) -> WrittenBlob:
        state = self._link.state
        members = self._members.staying()
        policy = policy or state.policy
        try:
            if policy.replicas is not None:
                placement = self._members.placement(policy)
                full = self._members.without_room_for(size_bytes or 0)
                return await self._placed.write(
                    blob, chunks, placement, without_room=full, size_bytes=size_bytes
                )
            is_current = state.policy.replicas is None
            quorum = (state if is_current else self._members.placement(policy)).write_quorum
            return await self._writer.write(
                chunks, blob_id=blob, members=members, quorum=quorum, size_bytes=size_bytes
            )
        except NoMajority as error:
            if self._members.staying() != members:
                raise MembersChanged(f"the members changed meanwhile: {error}") from error
            if self._link.is_delayed_by_disks():
                raise SlowDisk(str(error)) from error
            raise

    def _new_blob_id(self) -> BlobId:
        return self._ids.of_file(self._link.applied_index)


async def _chain(head: list[Buffer], rest: AsyncIterator[Buffer]) -> AsyncIterator[Buffer]:
    """Yield the chunks of ``head`` and then of ``rest``, keeping none of them in memory."""
    while head:
        yield head.pop(0)
    async for chunk in rest:
        yield chunk
        del chunk
