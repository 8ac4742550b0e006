"""Fetches verified blocks of a blob from the best available replica, with failover.

Client reads (``reader``) and resync (``replica_pull``) both read through this module. A block is
verified at its source and again here before any of its bytes is returned. Ranges count bytes, and
their first and last blocks are trimmed.
"""

import asyncio
from collections import defaultdict
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable, Collection, Sequence
from contextlib import ExitStack, aclosing, asynccontextmanager, suppress
from typing import Final

from sos.base.disk_health import READ_ELSEWHERE_S
from sos.base.errors import BlobLost, Corruption, ReplicasUnreachable, Unavailable
from sos.base.limits import BLOCK_BYTES, KIB
from sos.blob.drive_caches import DriveCaches
from sos.blob.location import Location, Stripe
from sos.blob.rate_limit import Throttle
from sos.blob.rpc.client import PeerClient
from sos.blob.rpc.errors import NotHere
from sos.blob.rpc.handshake import PeerAddress
from sos.blob.rpc.pin_keeper import PinKeeper
from sos.blob.store.cached_reader import CachedRange
from sos.blob.store.corrupt_replicas import CorruptReplicaHandler
from sos.blob.store.files import BlobFiles
from sos.blob.store.format import block_size, piece_stop
from sos.catalog.schema.model import BlobId, NodeId

Blocks = AsyncGenerator[memoryview]
Locate = Callable[[BlobId], Awaitable[Location]]
# The most streams that may wait for their first block from the local disk, equal to the number of
# disk threads. Further streams would only hold a block in memory while they wait for the event
# loop.
_OPENING_MAX: Final = 8
PEER_SLOT_S_MAX: Final = 0.25  # How long one request may occupy a slot at a peer.
# Blobs up to this size skip the per-peer slots. They cost the peer little memory, and waiting for a
# slot would cost a round trip.
_SMALL_BYTES: Final = 128 * KIB
_READ_AHEAD_BLOCKS_MAX: Final = 32


class BlobRead:
    """A read of one blob, with the size, checksum and holders that the catalog records.

    ``is_resync`` marks a resync read, for which no client waits. ``allow_quarantined`` allows
    intact blocks to come from quarantined replicas. An encoded blob has a ``stripe``. If a read
    fails and the blob ``may_move``, its location is updated, and ``pins`` follow it.
    """

    __slots__ = (
        "allow_quarantined",
        "blob_id",
        "crc64",
        "holders",
        "is_resync",
        "may_move",
        "pins",
        "size_bytes",
        "stripe",
    )

    def __init__(
        self,
        blob_id: BlobId,
        size_bytes: int,
        crc64: bytes,
        holders: Sequence[PeerAddress],
        *,
        stripe: Stripe | None = None,
        is_resync: bool = False,
    ) -> None:
        self.is_resync = is_resync
        self.allow_quarantined = is_resync
        self.blob_id = blob_id
        self.size_bytes = size_bytes
        self.crc64 = crc64
        self.holders = holders
        self.stripe = stripe
        self.may_move = True
        self.pins: PinKeeper | None = None


class BlockFetcher:
    """Reads blocks from the local disk and from peers. Each gateway has one."""

    def __init__(
        self,
        files: BlobFiles,
        peers: PeerClient,
        *,
        self_id: NodeId,
        members: Callable[[], Sequence[PeerAddress]],
        on_lost: Callable[[BlobId], None],
        locate: Locate | None = None,
        unreachable: Callable[[], Collection[NodeId]] = tuple,
    ) -> None:
        """``members`` returns every member, since any of them may have a quarantined replica.

        ``on_lost`` is called when the catalog lists this node as a holder but the local replica is
        missing or corrupt. The callback reports the loss to the catalog.

        ``locate`` returns the current location of a blob that may have moved, or an empty one.

        ``unreachable`` returns the members that the core cannot reach. A member whose disk hangs is
        among them, although its gateway still answers probes.
        """
        self._unreachable = unreachable
        self._locate = locate
        self._files = files
        self._peers = peers
        self._self_id = self_id
        self._members = members
        self._on_lost = on_lost
        self._corrupt_replicas = CorruptReplicaHandler(files, on_lost)
        self._drives = DriveCaches()
        self._opening = asyncio.Semaphore(_OPENING_MAX)
        # Each peer gets the same limit, because it buffers several MiB per response in flight.
        self._peer_slots: defaultdict[NodeId, asyncio.Semaphore] = defaultdict(
            lambda: asyncio.Semaphore(_OPENING_MAX)
        )

    def is_local(self, holders: Sequence[PeerAddress]) -> bool:
        return any(holder.node == self._self_id for holder in holders)

    def is_up(self, holders: Sequence[PeerAddress]) -> bool:
        """Return whether any of the holders is expected to answer promptly.

        This node counts only while its own disk has not stalled.
        """
        return any(
            not self._files.is_behind(self._peers.slowdown.disk_stretched(READ_ELSEWHERE_S))
            if holder.node == self._self_id
            else not (self._peers.is_down(holder) or holder.node in self._unreachable())
            for holder in holders
        )

    def read_cached(self, wanted: BlobRead, start: int, stop: int) -> memoryview | None:
        """Return a short range if the local page cache has it."""
        return _if_wanted(self._files.read_cached(wanted.blob_id, start, stop), wanted)

    async def has_valid_local_replica(
        self, wanted: BlobRead, throttle: Throttle, progress: Callable[[int], None]
    ) -> bool:
        """Return whether a local replica exists and every byte of it is correct.

        The catalog may not list the replica yet. A node that was rebuilt after catalog damage keeps
        its blobs, but its disk has already corrupted something, so the whole file is read. A
        corrupt file stays in place.
        """
        try:
            file = await self._files.open(
                wanted.blob_id, size_bytes=wanted.size_bytes, crc64=wanted.crc64, from_disk=True
            )
            async with file, aclosing(file.read_blocks(0, file.block_count)) as blocks:
                valid_bytes = 0
                async for block in blocks:
                    valid_bytes += len(block)
                    progress(valid_bytes)
                    await throttle(len(block))
        except FileNotFoundError, Corruption:
            return False
        # This call also makes the directory entry durable.
        return await self._files.exists(wanted.blob_id)

    async def close(self) -> None:
        """Wait until the corrupt replicas found so far are quarantined."""
        await self._corrupt_replicas.close()

    async def fetch(self, wanted: BlobRead, start: int, stop: int, *, local: bool) -> Blocks:
        """Yield bytes ``[start, stop)``, cycling through the sources while any makes progress.

        If no source can supply a block, the blob may have moved to other holders. The block may
        also be intact in a replica that was quarantined because of another block. If the blob has
        been encoded, the fetch fails and sets ``wanted.stripe``.

        Raises: ReplicasUnreachable if a later attempt may succeed, and otherwise BlobLost.
        """
        while start < stop:
            before = start
            unreachable = False
            last_error: Exception | None = None
            for source in self._sources(wanted, stop - start, local=local):
                try:
                    async with aclosing(self._from(source, wanted, start, stop)) as blocks:
                        async for block in blocks:
                            start += len(block)
                            yield block
                except (Unavailable, FileNotFoundError, Corruption) as error:
                    # The traceback would keep this frame, and the last block, alive until the next
                    # garbage collection.
                    error.__traceback__ = None
                    if isinstance(error, Unavailable):
                        unreachable = True
                        last_error = error
                    last_error = last_error or error
                if start == stop:
                    return
            if start == before:
                try:
                    if await self.follow_move(wanted) and wanted.stripe is None:
                        continue
                except Unavailable as error:
                    unreachable = True
                    last_error = error
            if start == before and wanted.stripe is not None:
                raise ReplicasUnreachable(f"blob {wanted.blob_id.hex()} has been encoded")
            if start == before and wanted.allow_quarantined:
                async with aclosing(self._from_quarantine(wanted, start, stop)) as blocks:
                    async for block in blocks:
                        start += len(block)
                        yield block
            if start == before:
                index = start // BLOCK_BYTES
                message = (
                    f"blob {wanted.blob_id.hex()}: no valid replica of block {index}: {last_error}"
                )
                raise ReplicasUnreachable(message) if unreachable else BlobLost(message)

    async def follow_move(self, wanted: BlobRead) -> bool:
        """Look the blob up again, and return whether it has a new source. Raises: Unavailable."""
        if self._locate is None or not wanted.may_move:
            return False
        location = await self._locate(wanted.blob_id)
        known = {holder.node for holder in wanted.holders}
        if wanted.is_resync and wanted.stripe is None:
            known.add(self._self_id)
        has_new_holder = any(holder.node not in known for holder in location.holders)
        if not has_new_holder and location.stripe in (None, wanted.stripe):
            return False
        wanted.holders, wanted.stripe = location
        if wanted.pins is not None:
            wanted.pins.add(location.files(wanted.blob_id))
        return True

    def _sources(self, wanted: BlobRead, count: int, *, local: bool) -> list[PeerAddress | None]:
        """Return the sources for ``count`` bytes, best first; ``None`` is the local disk.

        The local disk comes first unless it has stalled. A short read also tries peers first if
        the catalog lists no local replica. Suspect peers come last.
        """
        others = [holder for holder in wanted.holders if holder.node != self._self_id]
        others.sort(key=lambda holder: self._peers.is_suspect(holder.node))
        if not local:
            return [*others]
        is_worth_trying = count > BLOCK_BYTES or len(others) < len(wanted.holders)
        if is_worth_trying and not self._files.is_behind(
            self._peers.slowdown.disk_stretched(READ_ELSEWHERE_S)
        ):
            return [None, *others]
        responsive = sum(not self._peers.is_suspect(holder.node) for holder in others)
        return [*others[:responsive], None, *others[responsive:]]

    async def _from_quarantine(self, wanted: BlobRead, start: int, stop: int) -> Blocks:
        """Yield blocks from the first replica, quarantined or not, that is intact at ``start``.

        The blocks end at that replica's next corrupt block.
        """
        others = [member for member in self._members() if member.node != self._self_id]
        before = start
        for source in (None, *(member for member in others if not self._peers.is_down(member))):
            with suppress(Unavailable, FileNotFoundError, Corruption):
                async with aclosing(
                    self._from(source, wanted, start, stop, allow_quarantined=True)
                ) as blocks:
                    async for block in blocks:
                        start += len(block)
                        yield block
            if start > before:
                return

    async def _from(
        self,
        source: PeerAddress | None,
        wanted: BlobRead,
        start: int,
        stop: int,
        *,
        allow_quarantined: bool = False,
    ) -> Blocks:
        """Yield blocks from one source. Raises: Corruption if a block has the wrong length."""
        if source is not None:
            if wanted.is_resync:
                read_peer = self._from_peer_with_read_ahead
            elif wanted.size_bytes > _SMALL_BYTES:
                read_peer = self._from_peer_with_slot
            else:
                read_peer = self._from_peer
            blocks = read_peer(source, wanted, start, stop, allow_quarantined=allow_quarantined)
        elif allow_quarantined:
            blocks = self._from_any_file(wanted, start, stop)
        else:
            blocks = self._from_disk(wanted, start, stop)
        async with aclosing(blocks):
            async for block in blocks:
                if len(block) != piece_stop(start, stop) - start:
                    raise Corruption(
                        f"blob {wanted.blob_id.hex()}: the piece at {start} has a wrong length"
                    )
                start += len(block)
                yield block

    async def _from_disk(self, wanted: BlobRead, start: int, stop: int) -> Blocks:
        """Yield blocks from the local disk.

        A corrupt replica is quarantined. A missing one is reported if the catalog lists it.
        """
        try:
            file = await self._files.open(
                wanted.blob_id, size_bytes=wanted.size_bytes, crc64=wanted.crc64
            )
            async with file, aclosing(file.read(start, stop)) as blocks:
                async with self._opening:
                    block = await anext(blocks)
                yield block
                async for block in blocks:
                    yield block
        except FileNotFoundError:
            if self.is_local(wanted.holders):
                self._on_lost(wanted.blob_id)
            raise
        except Corruption:
            self._corrupt_replicas.report(
                wanted.blob_id, size_bytes=wanted.size_bytes, crc64=wanted.crc64
            )
            raise

    async def _from_any_file(self, wanted: BlobRead, start: int, stop: int) -> Blocks:
        file = await self._files.open_any(
            wanted.blob_id, crc64=wanted.crc64, index=start // BLOCK_BYTES
        )
        async with file, aclosing(file.read(start, stop)) as blocks:
            async for block in blocks:
                yield block

    async def _from_peer_with_slot(
        self, peer: PeerAddress, wanted: BlobRead, start: int, stop: int, *, allow_quarantined: bool
    ) -> Blocks:
        """Like ``_from_peer``, but limit how many requests wait for their first block at once."""
        blocks = self._from_peer(peer, wanted, start, stop, allow_quarantined=allow_quarantined)
        async with aclosing(blocks):
            async with _expiring_slot(self._peer_slots[peer.node]):
                block = await anext(blocks, None)
            while block is not None:
                yield block
                block = await anext(blocks, None)

    async def _from_peer_with_read_ahead(
        self, peer: PeerAddress, wanted: BlobRead, start: int, stop: int, *, allow_quarantined: bool
    ) -> Blocks:
        """Like ``_from_peer``, but request no more than the current read-ahead window at once."""
        now = asyncio.get_running_loop().time
        window = 1
        while start < stop:
            end = piece_stop(start + (window - 1) * BLOCK_BYTES, stop)
            began = now()
            own_s = 0.0
            blocks = self._from_peer(peer, wanted, start, end, allow_quarantined=allow_quarantined)
            async with aclosing(blocks):
                async for block in blocks:
                    given = now()
                    yield block
                    own_s += now() - given
            start = end
            window = _next_window(window, holder_s=now() - began - own_s, own_s=own_s)

    async def _from_peer(
        self, peer: PeerAddress, wanted: BlobRead, start: int, stop: int, *, allow_quarantined: bool
    ) -> Blocks:
        """Yield blocks from a peer. Raises: NotHere if its replica differs from the catalog's.

        If the peer is another drive of this store, its cached blocks are read without a request.
        """
        # Resync needs the holder's rate limit, and only the holder opens quarantined files.
        while not (wanted.is_resync or allow_quarantined):
            end = piece_stop(start, stop)
            found = await self._drives.read(peer.node, wanted.blob_id, start, end)
            if (cached := _if_wanted(found, wanted)) is None:
                break
            yield cached
            if (start := end) == stop:
                return
        async with self._peers.get(
            peer,
            wanted.blob_id,
            start,
            stop,
            is_resync=wanted.is_resync,
            any_of=wanted.crc64 if allow_quarantined else None,
        ) as answer:
            head = answer.head
            if answer.is_local and head.text:
                self._drives.add(peer.node, head.text)
            if (head.size_bytes, head.crc64.to_bytes(8, "big")) != (
                wanted.size_bytes,
                wanted.crc64,
            ):
                raise NotHere(f"{peer.node} has a replica with another size or checksum")
            async with aclosing(answer.body()) as body:
                async for block, _ in body:
                    index, offset = divmod(start, BLOCK_BYTES)
                    is_whole = len(block) == block_size(wanted.size_bytes, index)
                    piece = block[offset : offset + stop - start] if is_whole else block
                    start += len(piece)
                    yield piece


def _if_wanted(found: CachedRange | None, wanted: BlobRead) -> memoryview | None:
    """Return the bytes if their file has the size and checksum that the catalog records."""
    if found is None:
        return None
    layout, pieces = found
    if (layout.size_bytes, layout.crc64.to_bytes(8)) != (wanted.size_bytes, wanted.crc64):
        return None
    return pieces[0] if len(pieces) == 1 else memoryview(b"".join(pieces))


@asynccontextmanager
async def _expiring_slot(slots: asyncio.Semaphore) -> AsyncIterator[None]:
    """Hold a slot for at most ``PEER_SLOT_S_MAX``.

    Without the limit, requests to a stalled peer would time out one after another.
    """
    await slots.acquire()
    with ExitStack() as held:
        held.callback(slots.release)
        held.callback(asyncio.get_running_loop().call_later(PEER_SLOT_S_MAX, held.close).cancel)
        yield


def _next_window(blocks: int, *, holder_s: float, own_s: float) -> int:
    """Return how many blocks resync requests next, after a request for ``blocks``.

    The peer sends all requested blocks in one burst, whatever this node's rate limit is, and sends
    them again after a crash. But each request costs a round trip. So the window grows while waiting
    for the peer (``holder_s``) takes longer than writing and throttling (``own_s``), and shrinks
    otherwise.
    """
    return min(2 * blocks, _READ_AHEAD_BLOCKS_MAX) if holder_s > own_s else max(blocks // 2, 1)
