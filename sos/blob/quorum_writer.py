"""Writes a blob to a write quorum of the members, all at once, in bounded memory.

``upload.py`` has the rules of who is waited for.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, AsyncIterator, Callable, Coroutine, Sequence
from contextlib import aclosing
from typing import Final

from sos.base.checksum import crc64nvme
from sos.base.clock import Clock, SystemClock
from sos.base.errors import DiskFull, FatalStop, Unavailable
from sos.base.failpoints import hit
from sos.base.limits import (
    BLOB_DURABLE_S_MAX,
    BLOCK_BYTES,
    BODY_IDLE_S_MAX,
    KIB,
    MIB,
    PEER_BODY_IDLE_S_MAX,
)
from sos.base.telemetry import log
from sos.blob.fanout import Upload, WrittenBlob
from sos.blob.memory_budget import UploadRoom
from sos.blob.replica_stream import Lane, Piece
from sos.blob.rpc.client import PeerClient
from sos.blob.rpc.handshake import PeerAddress
from sos.blob.slow_peers import SlowPeers
from sos.blob.store.buffers import PAGE_BYTES, aligned_buffer, is_aligned
from sos.blob.store.files import BlobFiles
from sos.blob.store.format import Buffer
from sos.catalog.schema.model import BlobId, NodeId

# Divides a block; large enough that frames and thread hops cost little.
PIECE_BYTES: Final = 512 * KIB
_SHORT_PIECE_BYTES: Final = 128 * KIB  # worth its frame: does not wait for the next chunk
_PIECE_S_MAX: Final = 4.0
_WINDOW_BYTES_MAX: Final = 8 * MIB  # queued for one member of one write
_WINDOW_BYTES_MIN: Final = 2 * PIECE_BYTES
_WINDOWS_BYTES: Final = 64 * MIB  # shared by the writes of this process
# Design, section 5: how long the members beyond the quorum are waited for.
_REST_S_MIN: Final = 0.02
_REST_S_MAX: Final = 1.0

assert BLOCK_BYTES % PIECE_BYTES == 0
assert _PIECE_S_MAX + BODY_IDLE_S_MAX < PEER_BODY_IDLE_S_MAX


class BlobWriter:
    """The writes of one gateway process."""

    def __init__(
        self,
        files: BlobFiles,
        peers: PeerClient,
        *,
        self_id: NodeId,
        is_named: Callable[[BlobId], bool],
        on_late_holder: Callable[[BlobId, NodeId], None],
        clock: Clock | None = None,
        room: UploadRoom | None = None,
    ) -> None:
        """``is_named``: whether this node's catalog names a blob; then its copy here stays (protocols.md 4.5).

        ``on_late_holder``: a member finished after ``write`` returned; it reports its own copies, too.
        """
        self._files = files
        self._peers = peers
        self._self_id = self_id
        self._is_named = is_named
        self._on_late_holder = on_late_holder
        self._clock = clock or SystemClock()
        self._room = room or UploadRoom()
        self._slow_peers = SlowPeers(self._clock, room_bytes=self._room.held_bytes_max)
        self._background: set[asyncio.Task[None]] = set()

    async def write(
        self,
        chunks: AsyncIterator[Buffer],
        *,
        blob_id: BlobId,
        members: Sequence[PeerAddress],
        quorum: int,
    ) -> WrittenBlob:
        """Store what ``chunks`` yields on ``members``; chunks may have any size and must not change afterwards.

        If ``chunks`` raises, nothing is kept anywhere, and its error rises. Raises: NoMajority (no write quorum), StorageFull
        (none, because disks are full), QueueFull (no memory for another upload), FatalStop.
        """
        assert quorum >= 1
        upload = Upload(quorum=quorum, clock=self._clock, blob_id=blob_id)
        with self._room.upload(), self._slow_peers.watching(upload):
            return await self._write(upload, chunks, members, quorum)

    async def _write(
        self,
        upload: Upload,
        chunks: AsyncIterator[Buffer],
        members: Sequence[PeerAddress],
        quorum: int,
    ) -> WrittenBlob:
        started = self._clock.monotonic()
        try:
            for member in self._chosen(members, quorum):
                upload.lanes.append(self._lane(member, upload.blob_id, upload.moved))
            async with aclosing(_pieces(chunks, self._clock)) as pieces:
                async for piece in pieces:
                    await upload.push(piece, self._window_bytes())
                    del piece  # else all uploads would wait for what each of them holds
                    await self._room.wait(self._slow_peers.make_room)
            hit("put.replicate.sent")
            upload.finish()
            await upload.wait_for_quorum()
            hit("put.replicate.quorum")
            took = self._clock.monotonic() - started
            rest_s = min(_REST_S_MAX, max(_REST_S_MIN, took / 2))
            quorum_at = self._clock.monotonic()
            await upload.wait_for_rest(rest_s, self.is_slow)
        except BaseException:
            self._undo(upload, members)
            raise
        written = upload.result()
        self._leave_late(upload, members, quorum_at, took)
        return written

    async def drop(self, blob_id: BlobId, members: Sequence[PeerAddress]) -> None:
        """Have every reachable one of ``members`` drop a blob that no command will name. Never raises: the sweep is the truth."""
        await asyncio.gather(*(self._drop_at(member, blob_id) for member in members))

    async def close(self) -> None:
        """Wait for late answers and for what is being undone."""
        if self._background:
            await asyncio.wait(tuple(self._background))

    # --- members ----------------------------------------------------------------------------------
    def _chosen(self, members: Sequence[PeerAddress], quorum: int) -> list[PeerAddress]:
        """Members that are up and keep up, as far as that is a quorum; at worst all: one may just have come back."""
        up = [member for member in members if not self._peers.is_down(member)]
        free = [member for member in up if not self._slow_peers.has_backlog(member.node)]
        return next((some for some in (free, up) if len(some) >= quorum), list(members))

    def _lane(self, member: PeerAddress, blob_id: BlobId, changed: Callable[[], None]) -> Lane:
        if member.node == self._self_id:
            return Lane(member.node, lambda: self._files.create(blob_id), changed, self._clock)
        return Lane(member.node, lambda: self._peers.put(member, blob_id), changed, self._clock)

    def _window_bytes(self) -> int:
        share_bytes = _WINDOWS_BYTES // self._slow_peers.uploads
        return max(_WINDOW_BYTES_MIN, min(_WINDOW_BYTES_MAX, share_bytes))

    # --- after the answer -------------------------------------------------------------------------
    def is_slow(self, node: NodeId) -> bool:
        """Whether writes do not wait for ``node`` beyond their quorum."""
        return self._peers.is_suspect(node) or self._slow_peers.is_late(node)

    def _leave_late(
        self, upload: Upload, members: Sequence[PeerAddress], quorum_at: float, took_s: float
    ) -> None:
        """Members that did not make it in time: suspect until they answer a probe; a late answer is still reported."""
        addresses = {member.node: member for member in members}
        for lane in upload.lanes:
            if upload.holds(lane):
                behind_s = lane.stored_at - quorum_at
                self._slow_peers.finished(lane.node, behind_s=behind_s, write_s=took_s)
            if lane.node != self._self_id and (lane.is_alive or lane.was_dropped):
                self._peers.suspect(addresses[lane.node])
            if lane.is_alive and self._slow_peers.linger(lane):
                self._spawn(self._await_late(lane, upload, quorum_at))

    async def _await_late(self, lane: Lane, upload: Upload, quorum_at: float) -> None:
        await asyncio.wait((lane.task,), timeout=BLOB_DURABLE_S_MAX)
        self._slow_peers.finished(lane.node, behind_s=self._clock.monotonic() - quorum_at)
        self._slow_peers.ended(lane)
        if upload.holds(lane):
            self._on_late_holder(upload.blob_id, lane.node)
        else:
            lane.give_up("too late")

    def _undo(self, upload: Upload, members: Sequence[PeerAddress]) -> None:
        """Nothing may stay: lanes under way are cut, what is stored or about to be is dropped."""
        addresses = {member.node: member for member in members}
        for lane in upload.lanes:
            if lane.is_alive and not lane.is_committing:
                lane.give_up("the write was given up")
            self._spawn(self._undo_lane(lane, addresses[lane.node], upload.blob_id))

    async def _undo_lane(self, lane: Lane, member: PeerAddress, blob_id: BlobId) -> None:
        await asyncio.wait((lane.task,), timeout=BLOB_DURABLE_S_MAX)
        if lane.stored is not None:
            await self._drop_at(member, blob_id)

    async def _drop_at(self, member: PeerAddress, blob_id: BlobId) -> None:
        try:
            if member.node == self._self_id:
                if self._is_named(blob_id):
                    log.error("blob.drop.refused", blob=blob_id.hex())
                    return
                await self._files.drop(blob_id)
            else:
                await self._peers.drop(member, blob_id)
        except (Unavailable, DiskFull, FatalStop, MemoryError):
            return  # it is an orphan then

    def _spawn(self, work: Coroutine[None, None, None]) -> None:
        task = asyncio.ensure_future(work)
        self._background.add(task)
        task.add_done_callback(self._background.discard)


async def _pieces(chunks: AsyncIterator[Buffer], clock: Clock) -> AsyncGenerator[Piece, None]:
    """Chunks of any size as pieces that end at multiples of ``PIECE_BYTES``.

    Also shorter ones: of short chunks, so that they wait for nothing, and from a slow client, so that the members see that the
    body is alive.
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
            parts, room = [], PIECE_BYTES
        if len(rest):
            parts.append(rest)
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
        data = b"".join(parts)  # a few bytes of a slow client are not to take a page
    else:
        data = aligned_buffer(count)
        position = 0
        for part in parts:
            data[position : position + len(part)] = part
            position += len(part)
    return Piece(data, crc64nvme(data))
