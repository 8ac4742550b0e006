"""Writes a blob to several members in parallel, in bounded memory, until a quorum has stored it.

A small blob of known size is received whole, sent as one message, and committed in a group. Any
other blob is streamed. ``fanout`` decides which members a write waits for.

A streamed body moves in page-aligned blocks of 1 MiB. The same buffer is hashed in a thread,
encrypted for each peer, and written with direct I/O. Bodies are also streamed while incomplete
small ones fill a quarter of the upload buffer, so stalled clients block nobody.
"""

import asyncio
from collections.abc import AsyncGenerator, AsyncIterator, Callable, Coroutine, Sequence
from contextlib import aclosing
from functools import partial
from typing import Final

from sos.base.checksum import crc64nvme
from sos.base.disk_health import SLOW_SYNC_S
from sos.base.failpoints import hit
from sos.base.free_space import Claim
from sos.base.limits import (
    BLOB_DURABLE_S_MAX,
    BLOCK_BYTES,
    BODY_IDLE_S_MAX,
    KIB,
    MIB,
    PEER_BODY_IDLE_S_MAX,
    SMALL_BLOB_BYTES_MAX,
)
from sos.base.timing.clock import Clock, SystemClock
from sos.blob.fanout import FanOut, WrittenBlob
from sos.blob.replica_deleter import ReplicaDeleter
from sos.blob.replica_stream import Piece, ReplicaStream, SmallTarget
from sos.blob.rpc.client import PeerClient
from sos.blob.rpc.handshake import PeerAddress
from sos.blob.slow_peers import SlowPeers
from sos.blob.store.buffer_ledger import NO_HOLD, UNCOUNTED, BufferLedger
from sos.blob.store.buffers import PAGE_BYTES, aligned_buffer, is_aligned
from sos.blob.store.files import BlobFiles
from sos.blob.store.format import Buffer
from sos.blob.upload_memory import UploadMemory
from sos.catalog.schema.model import BlobId, NodeId

# Each piece costs every member a frame, a thread hand-off and a disk write. No frame holds more.
PIECE_BYTES: Final = BLOCK_BYTES
_SHORT_PIECE_BYTES: Final = 128 * KIB  # A piece of this size is sent without waiting for more data.
_PIECE_S_MAX: Final = 4.0
_WINDOW_BYTES_MAX: Final = 8 * MIB  # The most that one write queues for one member.
_WINDOW_BYTES_MIN: Final = PIECE_BYTES
_WINDOWS_BYTES: Final = 64 * MIB  # The total that all writes of this process share.
# Bounds on how long a write waits for the members beyond its quorum.
STRAGGLER_WAIT_S_MIN: Final = 0.02
STRAGGLER_WAIT_S_MAX: Final = 1.0

assert _PIECE_S_MAX + BODY_IDLE_S_MAX < PEER_BODY_IDLE_S_MAX


class BlobWriter:
    """Writes blobs to a quorum. Each gateway has one."""

    def __init__(
        self,
        files: BlobFiles,
        peers: PeerClient,
        *,
        self_id: NodeId,
        is_named: Callable[[BlobId], bool],
        was_deleted: Callable[[BlobId], bool],
        on_late_holder: Callable[[BlobId, NodeId], None],
        clock: Clock | None = None,
        room: UploadMemory | None = None,
    ) -> None:
        """``is_named`` returns whether the local catalog references a blob.

        ``was_deleted`` returns whether it did so earlier. The local replica of such a blob is never
        dropped. ``on_late_holder`` is called when a member, possibly this node, finishes its
        replica after ``write`` has returned.
        """
        self._files = files
        self._peers = peers
        self._self_id = self_id
        self._deleter = ReplicaDeleter(
            files, peers, self_id=self_id, is_named=is_named, was_deleted=was_deleted
        )
        self._on_late_holder = on_late_holder
        self._clock = clock or SystemClock()
        self._memory = room or UploadMemory()
        self._slow_peers = SlowPeers(
            self._clock, buffer_bytes_max=self._memory.held_bytes_max, slowdown=peers.slowdown
        )
        self._background: set[asyncio.Task[None]] = set()
        # The replicas that are still being written after their write has returned.
        self._late: dict[tuple[BlobId, NodeId], ReplicaStream] = {}

    async def write(
        self,
        chunks: AsyncIterator[Buffer],
        *,
        blob_id: BlobId,
        members: Sequence[PeerAddress],
        quorum: int,
        substitutes: int = 0,
        size_bytes: int | None = None,
    ) -> WrittenBlob:
        """Store the data from ``chunks`` on ``members``.

        Chunks may have any size and must not be modified afterwards. If ``chunks`` raises, all
        replicas are discarded and the error propagates. ``size_bytes`` is their total, if known.

        ``substitutes`` is the number of other members to which the caller can copy the blob
        afterwards. The result may fall short of the quorum by that many, but has a holder.

        Raises: NoMajority (no write quorum), StorageFull (no quorum because disks are full),
        QueueFull (no memory for another upload), FatalStop.
        """
        assert quorum >= 1
        upload = FanOut(
            quorum=quorum,
            clock=self._clock,
            slowdown=self._peers.slowdown,
            blob_id=blob_id,
            substitutes=substitutes,
        )
        with self._memory.upload(), self._slow_peers.watching(upload):
            return await self._write(upload, chunks, members, quorum, size_bytes)

    async def _write(
        self,
        upload: FanOut,
        chunks: AsyncIterator[Buffer],
        members: Sequence[PeerAddress],
        quorum: int,
        size_bytes: int | None,
    ) -> WrittenBlob:
        started = self._clock.monotonic()
        try:
            if size_bytes and await self._has_room_for_whole(size_bytes):
                await self._send_whole(
                    upload, await self._receive(chunks, size_bytes), members, quorum
                )
            else:
                await self._stream(upload, chunks, members, quorum, size_bytes or 0)
            hit("put.replicate.sent")
            upload.finish()
            await upload.wait_for_quorum()
            hit("put.replicate.quorum")
            took = self._clock.monotonic() - started
            # A healthy member may be a whole group commit behind. Reporting its replica later
            # would cost a probe and a log entry.
            wanted_s = max(
                STRAGGLER_WAIT_S_MIN,
                min(took, self._peers.slowdown.stretched(SLOW_SYNC_S)),
                took / 2,
            )
            straggler_wait_s = min(self._peers.slowdown.stretched(STRAGGLER_WAIT_S_MAX), wanted_s)
            quorum_at = self._clock.monotonic()
            await upload.wait_for_rest(straggler_wait_s, self.is_slow)
        except BaseException:
            self._undo(upload, members)
            raise
        written = upload.result()
        self._track_stragglers(upload, members, quorum_at, took)
        return written

    async def _stream(
        self,
        upload: FanOut,
        chunks: AsyncIterator[Buffer],
        members: Sequence[PeerAddress],
        quorum: int,
        size_bytes: int,
    ) -> None:
        claim = Claim(size_bytes=size_bytes)  # A member with several disks chooses one that fits.
        for member in self._choose_members(members, quorum):
            upload.streams.append(
                self._open_stream(member, upload.blob_id, upload.moved, self._memory.ledger, claim)
            )
        async with aclosing(to_pieces(chunks, self._clock)) as pieces:
            async for piece in pieces:
                await upload.push(piece, self._window_bytes())
                del piece  # The wait for memory or for the client may be long.
                await self._memory.wait(self._slow_peers.shed_load)

    async def _has_room_for_whole(self, size_bytes: int) -> bool:
        if size_bytes > SMALL_BLOB_BYTES_MAX:
            return False
        await self._memory.wait(self._slow_peers.shed_load)
        return size_bytes <= self._memory.small_bodies.free_bytes

    async def _receive(self, chunks: AsyncIterator[Buffer], size_bytes: int) -> Piece:
        with self._memory.small_bodies.admit(size_bytes, "upload"):
            return await _one_piece(chunks, size_bytes, self._memory.ledger)

    async def _send_whole(
        self, upload: FanOut, piece: Piece, members: Sequence[PeerAddress], quorum: int
    ) -> None:
        for member in self._choose_members(members, quorum):
            upload.streams.append(
                self._open_small(member, upload.blob_id, upload.moved, self._memory.ledger)
            )
        await upload.push(piece, SMALL_BLOB_BYTES_MAX)

    async def drop(
        self, blob_id: BlobId, members: Sequence[PeerAddress], unconfirmed: Sequence[NodeId] = ()
    ) -> None:
        """Ask ``members`` to delete a blob that no command will reference.

        ``unconfirmed`` comes from the ``WrittenBlob``. This is best effort and never raises.
        Garbage collection removes whatever remains.
        """
        for member in members:
            if (stream := self._late.get((blob_id, member.node))) is not None:
                self._spawn(self._undo_stream(stream, member, blob_id))
            elif member.node in unconfirmed:
                self._deleter.delete_unconfirmed(member, blob_id)
        await asyncio.gather(*(self._deleter.delete(member, blob_id) for member in members))

    def drop_later(self, written: WrittenBlob, members: Sequence[PeerAddress]) -> None:
        """Run ``drop`` in the background."""
        self._spawn(self.drop(written.blob_id, members, written.unconfirmed))

    async def close(self) -> None:
        """Wait for late replicas and for the first attempt to clean up each failed write."""
        if self._background:
            await asyncio.wait(tuple(self._background))
        await self._deleter.close()

    # --- members ----------------------------------------------------------------------------------
    def is_impaired(self, member: PeerAddress) -> bool:
        """Return whether ``member`` is down or backlogged, so that a write should pass it over."""
        return self._peers.is_down(member) or self._slow_peers.has_backlog(member.node)

    def _choose_members(self, members: Sequence[PeerAddress], quorum: int) -> list[PeerAddress]:
        """Choose the members to write to.

        Members that are down or backlogged are left out as long as a quorum remains. As a last
        resort all members are tried, because one may just have come back.
        """
        up = [member for member in members if not self._peers.is_down(member)]
        without_backlog = [member for member in up if not self._slow_peers.has_backlog(member.node)]
        if len(without_backlog) >= quorum:
            return without_backlog
        return up if len(up) >= quorum else list(members)

    def open_fragment(
        self, member: PeerAddress, blob_id: BlobId, size_bytes: int, changed: Callable[[], None]
    ) -> ReplicaStream:
        """Start a stream that takes up to ``size_bytes`` in whole blocks.

        The caller has reserved their memory, so the stream does not count it.
        """
        if size_bytes <= BLOCK_BYTES:
            return self._open_small(member, blob_id, changed, UNCOUNTED)
        return self._open_stream(member, blob_id, changed, UNCOUNTED, Claim(size_bytes=size_bytes))

    def _open_small(
        self,
        member: PeerAddress,
        blob_id: BlobId,
        changed: Callable[[], None],
        ledger: BufferLedger,
    ) -> ReplicaStream:
        is_local = member.node == self._self_id
        store = self._files.commit_small if is_local else partial(self._peers.put_small, member)
        return ReplicaStream(
            member.node, partial(SmallTarget, blob_id, store), changed, self._clock, ledger
        )

    def _open_stream(
        self,
        member: PeerAddress,
        blob_id: BlobId,
        changed: Callable[[], None],
        ledger: BufferLedger,
        claim: Claim,
    ) -> ReplicaStream:
        if member.node == self._self_id:
            return ReplicaStream(
                member.node,
                lambda: self._files.create(blob_id, claim=claim),
                changed,
                self._clock,
                ledger,
            )
        return ReplicaStream(
            member.node,
            lambda: self._peers.put(member, blob_id, claim),
            changed,
            self._clock,
            ledger,
        )

    def _window_bytes(self) -> int:
        share_bytes = _WINDOWS_BYTES // self._slow_peers.uploads
        return max(_WINDOW_BYTES_MIN, min(_WINDOW_BYTES_MAX, share_bytes))

    # --- after the write has returned -------------------------------------------------------------
    def is_slow(self, node: NodeId) -> bool:
        """Return whether writes skip waiting for ``node`` once they have their quorum."""
        return self._peers.is_suspect(node) or self._slow_peers.is_late(node)

    def _track_stragglers(
        self, upload: FanOut, members: Sequence[PeerAddress], quorum_at: float, took_s: float
    ) -> None:
        """Record each member's lag, and keep following the streams that have not finished.

        An unfinished member is suspect until it answers a probe. Its replica is still reported if
        it completes.
        """
        addresses = {member.node: member for member in members}
        for stream in upload.streams:
            if upload.holds(stream):
                behind_s = stream.stored_at - quorum_at
                self._slow_peers.finished(stream.node, behind_s=behind_s, write_s=took_s)
            if stream.node != self._self_id and (stream.is_alive or stream.was_dropped):
                self._peers.suspect(addresses[stream.node])
            if stream.is_alive and self._slow_peers.linger(stream):
                self._late[upload.blob_id, stream.node] = stream
                self._spawn(self._await_late(stream, upload, quorum_at))

    async def _await_late(self, stream: ReplicaStream, upload: FanOut, quorum_at: float) -> None:
        await asyncio.wait((stream.task,), timeout=BLOB_DURABLE_S_MAX)
        self._late.pop((upload.blob_id, stream.node), None)
        self._slow_peers.finished(stream.node, behind_s=self._clock.monotonic() - quorum_at)
        self._slow_peers.ended(stream)
        if upload.holds(stream):
            self._on_late_holder(upload.blob_id, stream.node)
        else:
            stream.abort_stream("replica did not finish in time")

    def _undo(self, upload: FanOut, members: Sequence[PeerAddress]) -> None:
        """Clean up a failed write: abort running streams, and delete committed replicas."""
        addresses = {member.node: member for member in members}
        for stream in upload.streams:
            self.undo(stream, addresses[stream.node], upload.blob_id)

    def undo(self, stream: ReplicaStream, member: PeerAddress, blob_id: BlobId) -> None:
        """Abort ``stream``, or delete its file in the background if it is too late for that."""
        if stream.is_alive and not stream.is_committing:
            stream.abort_stream("the write was aborted")
        self._spawn(self._undo_stream(stream, member, blob_id))

    async def _undo_stream(
        self, stream: ReplicaStream, member: PeerAddress, blob_id: BlobId
    ) -> None:
        await asyncio.wait((stream.task,), timeout=BLOB_DURABLE_S_MAX)
        if stream.stored is not None:
            await self._deleter.delete(member, blob_id)
        elif stream.is_unconfirmed:
            self._deleter.delete_unconfirmed(member, blob_id)

    def _spawn(self, work: Coroutine[None, None, None]) -> None:
        task = asyncio.ensure_future(work)
        self._background.add(task)
        task.add_done_callback(self._background.discard)


async def _one_piece(chunks: AsyncIterator[Buffer], size_bytes: int, ledger: BufferLedger) -> Piece:
    """Join all chunks, of at most ``size_bytes``, in a buffer that counts in ``ledger``."""
    data = memoryview(b"")
    filled = 0
    hold = NO_HOLD
    try:
        async for chunk in chunks:
            assert filled + len(chunk) <= size_bytes, "the body exceeds its announced size"
            if len(chunk) == size_bytes and is_aligned(chunk):
                data = memoryview(chunk)
            else:
                data = data or aligned_buffer(size_bytes)
                data[filled : filled + len(chunk)] = chunk
            if not filled:
                hold.release()  # An earlier chunk may have been empty.
                hold = ledger.hold(data)
            filled += len(chunk)
            del chunk
    finally:
        hold.release()
    return Piece(data[:filled], crc64nvme(data[:filled]))


async def to_pieces(chunks: AsyncIterator[Buffer], clock: Clock) -> AsyncGenerator[Piece]:
    """Regroup chunks of any size into pieces that end at multiples of ``PIECE_BYTES``.

    A shorter piece is sent when a chunk leaves enough to be worth a frame, and when the client is
    slow, so that the members see that the upload is alive.
    """
    parts: list[Buffer] = []
    room = PIECE_BYTES
    sent = clock.monotonic()
    async for chunk in chunks:
        rest = memoryview(chunk)
        while len(rest) >= room:
            parts.append(rest[:room])
            rest = rest[room:]
            yield _join(parts)
            sent = clock.monotonic()
            parts = []
            room = PIECE_BYTES
        if len(rest):
            # A short rest may wait for a slow client, and must not keep a whole block in memory.
            parts.append(rest if len(rest) >= _SHORT_PIECE_BYTES else bytes(rest))
            room -= len(rest)
        if parts and (len(rest) >= _SHORT_PIECE_BYTES or clock.monotonic() - sent > _PIECE_S_MAX):
            yield _join(parts)
            sent = clock.monotonic()
            parts = []
        del chunk, rest
    if parts:
        yield _join(parts)


def _join(parts: list[Buffer]) -> Piece:
    count = sum(map(len, parts))
    data: Buffer
    if len(parts) == 1 and is_aligned(parts[0]):
        data = parts[0]
    elif count < PAGE_BYTES:
        data = b"".join(parts)  # A few bytes from a slow client must not occupy a whole page.
    else:
        data = aligned_buffer(count)
        position = 0
        for part in parts:
            data[position : position + len(part)] = part
            position += len(part)
    return Piece(data, crc64nvme(data))
