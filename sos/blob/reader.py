"""Reads a blob from whoever holds a good replica: this node's disk first, then other holders, also in mid-stream.

Works in whole blocks: each was verified, at the source and again here, before a byte of it is given out.
"""

from __future__ import annotations

import asyncio
from collections import Counter, defaultdict
from collections.abc import AsyncGenerator, AsyncIterator, Callable, Sequence
from contextlib import ExitStack, aclosing, asynccontextmanager, suppress
from typing import Final, Self

from sos.base.checksum import crc32
from sos.base.errors import Corruption, ReplicasUnreachable, Unavailable
from sos.base.failpoints import hit
from sos.base.limits import BLOCK_BYTES, KIB, PEER_DEAD_S
from sos.blob.rate_limit import Pace, at_once
from sos.blob.read_ahead import next_stride
from sos.blob.rpc.client import PeerClient
from sos.blob.rpc.errors import NotHere
from sos.blob.rpc.handshake import PeerAddress
from sos.blob.rpc.pin_keeper import Pinning
from sos.blob.store.corrupt_replicas import BadCopies
from sos.blob.store.files import BlobFiles
from sos.blob.store.format import block_count, block_size
from sos.blob.store.partial import DamagedCopy
from sos.catalog.schema.model import BlobId, NodeId

_Blocks = AsyncGenerator[memoryview, None]
# Streams that wait for their first block from this node's disk. There are as many threads for it; each further stream
# would only hold a block while thousands of others have their turn on the loop.
_OPENING_MAX: Final = 8
_TURN_S_MAX: Final = 0.25  # at another holder
# Such a blob costs its holder little memory, but a turn would cost a round trip.
_SMALL_BYTES: Final = 128 * KIB
# Well above what a peer is given for its answer: where all disks are merely busy, asking others would only have them taken for down.
_STALLED_S: Final = 2.5 * PEER_DEAD_S


def least_busy(
    holders: Sequence[PeerAddress], under_way: Counter[NodeId], blob_id: BlobId
) -> list[PeerAddress]:
    """In the order in which they are asked for a copy: else all copies end up waiting for one that yields to its clients."""
    first = crc32(blob_id) % max(len(holders), 1)  # equals share the work
    return sorted([*holders[first:], *holders[:first]], key=lambda one: under_way[one.node])


def _unchecked(blob_id: BlobId) -> Unavailable:
    return ReplicasUnreachable(f"blob {blob_id.hex()}: its only copy is not checked yet")


@asynccontextmanager
async def _short_turn(turns: asyncio.Semaphore) -> AsyncIterator[None]:
    """A turn that ends by itself: else, before a holder that stalls, each would have its time-out after the other."""
    await turns.acquire()
    with ExitStack() as held:
        held.callback(turns.release)
        held.callback(asyncio.get_running_loop().call_later(_TURN_S_MAX, held.close).cancel)
        yield


class BlobStream:
    """Verified bytes of one range, as ``async for``; use it as ``async with`` so that its source is released."""

    def __init__(
        self,
        first: memoryview | None,
        rest: _Blocks,
        pinning: Pinning,
        *,
        read_from: Callable[[int], _Blocks],
    ) -> None:
        """``read_from``: the bytes of the range from a position in it on."""
        self._first = first
        self._rest = rest
        self._pinning = pinning
        self._read_from = read_from

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> memoryview:
        """Raises: Unavailable, Corruption, when no holder can go on."""
        if self._first is not None:
            first, self._first = self._first, None
            return first
        return await anext(self._rest)

    async def restart(self, position: int) -> None:
        """Let go of what is in memory; the next piece begins ``position`` bytes into the range, verified again."""
        self._first = None
        await self._rest.aclose()
        self._rest = self._read_from(position)

    async def aclose(self) -> None:
        self._pinning.stop()
        await self._rest.aclose()

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.aclose()


class BlobReader:
    """The reads of one gateway process."""

    def __init__(
        self,
        files: BlobFiles,
        peers: PeerClient,
        *,
        self_id: NodeId,
        members: Callable[[], Sequence[PeerAddress]],
        on_lost: Callable[[BlobId], None],
    ) -> None:
        """``members``: who may have a bad copy of any blob. ``on_lost``: this node is a listed holder and has no good copy; the caller reports that to the catalog."""
        self._files = files
        self._peers = peers
        self._self_id = self_id
        self._pulling: Counter[NodeId] = Counter()  # copies under way, by who is asked first
        self._members = members
        self._on_lost = on_lost
        self._bad_copies = BadCopies(files, on_lost)
        self._opening = asyncio.Semaphore(_OPENING_MAX)
        # As many at each other holder, which keeps some MiB for every answer that is on its way.
        self._asking: defaultdict[NodeId, asyncio.Semaphore] = defaultdict(
            lambda: asyncio.Semaphore(_OPENING_MAX)
        )

    async def open(
        self,
        *,
        blob_id: BlobId,
        size_bytes: int,
        crc64: bytes,
        holders: Sequence[PeerAddress],
        start: int = 0,
        stop: int | None = None,
    ) -> BlobStream:
        """The bytes ``[start, stop)`` of a blob as the catalog describes it; the first block is verified when this returns.

        Raises: Unavailable (no good copy found, and a listed holder could not be asked, or a copy here lacks only its name),
        Corruption (every listed holder said "not here" or "damaged").
        """
        stop = size_bytes if stop is None else stop
        assert 0 <= start <= stop <= size_bytes
        wanted = _Wanted(blob_id, size_bytes, crc64, holders)
        bytes_of_range = self._cut(wanted, start, stop)
        try:
            first = await anext(bytes_of_range, None)
        except (Unavailable, Corruption):
            await self._check_bad_copies(wanted, start, stop)
            bytes_of_range = self._cut(wanted, start, stop)
            first = await anext(bytes_of_range, None)
        except BaseException:
            await bytes_of_range.aclose()
            raise
        wanted.also_bad = True
        return BlobStream(
            first,
            bytes_of_range,
            self.pin([(blob_id, holders)]),
            read_from=lambda position: self._cut(wanted, start + position, stop),
        )

    async def _check_bad_copies(self, wanted: _Wanted, start: int, stop: int) -> None:
        """Whether they have all of the range together: else nobody gets a part of it. Raises: as ``open``."""
        wanted.also_bad = True
        # Asked first: a copy that gets its name meanwhile is read below.
        is_coming = await self._files.lacks_only_name(wanted.blob_id, wanted.size_bytes)
        try:
            async with aclosing(self._cut(wanted, start, stop)) as blocks:
                async for _ in blocks:
                    pass
        except Corruption as error:
            if is_coming:
                raise _unchecked(wanted.blob_id) from error
            raise

    async def is_here(self, *, blob_id: BlobId, size_bytes: int, crc64: bytes) -> bool:
        """Whether this disk has a sound copy, counted or not; reads all of it. Raises: Unavailable: not known yet."""
        is_coming = await self._files.lacks_only_name(blob_id, size_bytes)
        if await self._has_sound(_Wanted(blob_id, size_bytes, crc64, ()), at_once, lambda _: None):
            return True
        if is_coming:
            raise _unchecked(blob_id)
        return False

    def pin(self, copies: Sequence[tuple[BlobId, Sequence[PeerAddress]]]) -> Pinning:
        """Keep blobs at their holders until it is stopped, for a reader that takes long."""
        return Pinning(self._files, self._peers, self_id=self._self_id, copies=copies)

    async def pull(
        self,
        *,
        blob_id: BlobId,
        size_bytes: int,
        crc64: bytes,
        holders: Sequence[PeerAddress],
        pace: Pace = at_once,
        progress: Callable[[int], None] = lambda _: None,
    ) -> int:
        """Bring a replica to this disk from ``holders``; how many bytes were copied: 0 if all were here.

        ``pace``: waited for with the bytes of each block, read here or elsewhere. ``progress``: told how many bytes the copy
        has by now. Raises: as ``open``; DiskFull, FatalStop.
        """
        others = [holder for holder in holders if holder.node != self._self_id]
        sources = least_busy(others, self._pulling, blob_id)
        wanted = _Wanted(blob_id, size_bytes, crc64, sources, is_copy=True)
        asked = Counter(source.node for source in sources[:1])
        self._pulling += asked
        try:
            async with self._files.copying((blob_id,)):
                if await self._has_sound(wanted, pace, progress):
                    return 0
                try:
                    return await self._copy(wanted, pace, progress, goes_on=True)
                except DamagedCopy:
                    return await self._copy(wanted, pace, progress, goes_on=False)
        finally:
            self._pulling -= asked

    async def _copy(
        self, wanted: _Wanted, pace: Pace, progress: Callable[[int], None], *, goes_on: bool
    ) -> int:
        """How many bytes were copied. ``goes_on``: with what an earlier attempt left here. Raises: DamagedCopy."""
        size_bytes, stop = wanted.size_bytes, wanted.block_count
        async with self._files.create(wanted.blob_id, is_copy=True) as sink:
            begun = await sink.go_on(size_bytes, pace) if goes_on else 0
            first = block_count(begun)
            async with aclosing(self._blocks(wanted, first, stop, local=False)) as blocks:
                async for block in blocks:
                    await sink.write(block)
                    hit("resync.blob.partial")
                    progress(sink.size_bytes)
                    await pace(len(block))
            if sink.size_bytes != size_bytes or sink.crc64 != wanted.crc64:
                error = DamagedCopy if begun else Corruption  # the power failed since
                raise error(f"blob {wanted.blob_id.hex()}: the blocks are not the whole")
            await sink.commit()
            return size_bytes - begun

    async def _has_sound(
        self, wanted: _Wanted, pace: Pace, progress: Callable[[int], None]
    ) -> bool:
        """Whether a copy is here that nobody counts yet, and every byte of it is right.

        A node that was renewed after damage kept its blobs, on a disk that damaged something else. What is bad is
        replaced by the copy that follows.
        """
        try:
            file = await self._files.open(
                wanted.blob_id, size_bytes=wanted.size_bytes, crc64=wanted.crc64, from_disk=True
            )
            async with file, aclosing(file.read_blocks(0, file.block_count)) as blocks:
                sound_bytes = 0
                async for block in blocks:
                    sound_bytes += len(block)
                    progress(sound_bytes)
                    await pace(len(block))
        except (FileNotFoundError, Corruption):
            return False
        return await self._files.exists(wanted.blob_id)  # makes the name durable, too

    async def close(self) -> None:
        """Wait until bad copies found so far are put away."""
        await self._bad_copies.close()

    async def _cut(self, wanted: _Wanted, start: int, stop: int) -> _Blocks:
        """The blocks that ``[start, stop)`` touches, cut to it."""
        if start == stop:
            return
        position = start - start % BLOCK_BYTES
        last = -(-stop // BLOCK_BYTES)
        blocks = self._blocks(wanted, position // BLOCK_BYTES, last, local=True)
        async with aclosing(blocks):
            async for block in blocks:
                yield block[max(start - position, 0) : stop - position]
                position += len(block)

    async def _blocks(self, wanted: _Wanted, index: int, stop: int, *, local: bool) -> _Blocks:
        """Blocks ``[index, stop)`` from the best sources; goes round them as long as a round yields anything.

        What none of them can give may be sound in a copy that counts no more, because of another block.
        """
        while index < stop:
            before, unreachable = index, False
            last_error: Exception | None = None
            for source in self._sources(wanted, local=local):
                try:
                    async with aclosing(self._from(source, wanted, index, stop)) as blocks:
                        async for block in blocks:
                            index += 1
                            yield block
                except (Unavailable, FileNotFoundError, Corruption) as error:
                    # Its traceback would keep this frame, and the last block, until the collector comes.
                    error.__traceback__ = None
                    if isinstance(error, Unavailable):
                        unreachable, last_error = True, error
                    last_error = last_error or error
                if index == stop:
                    return
            if index == before and wanted.also_bad:
                async with aclosing(self._from_bad_copies(wanted, index, stop)) as blocks:
                    async for block in blocks:
                        index += 1
                        yield block
            if index == before:
                told = f"blob {wanted.blob_id.hex()}: no good copy of block {index} found: {last_error}"
                raise ReplicasUnreachable(told) if unreachable else Corruption(told)

    def _sources(self, wanted: _Wanted, *, local: bool) -> list[PeerAddress | None]:
        """``None`` is this node. Members that do not answer probes come last; this disk first, unless it is behind."""
        others = [holder for holder in wanted.holders if holder.node != self._self_id]
        others.sort(key=lambda holder: self._peers.is_suspect(holder.node))
        if not local:
            return [*others]
        if not self._files.is_behind(_STALLED_S):
            return [None, *others]
        awake = sum(not self._peers.is_suspect(holder.node) for holder in others)
        return [*others[:awake], None, *others[awake:]]

    async def _from_bad_copies(self, wanted: _Wanted, index: int, stop: int) -> _Blocks:
        """Blocks from the first member that has a copy, good or bad, of which block ``index`` is sound, as far as that one goes."""
        others = [one for one in self._members() if one.node != self._self_id]
        before = index
        for source in (None, *(one for one in others if not self._peers.is_down(one))):
            with suppress(Unavailable, FileNotFoundError, Corruption):
                async with aclosing(
                    self._from(source, wanted, index, stop, also_bad=True)
                ) as blocks:
                    async for block in blocks:
                        index += 1
                        yield block
            if index > before:
                return

    async def _from(
        self,
        source: PeerAddress | None,
        wanted: _Wanted,
        index: int,
        stop: int,
        *,
        also_bad: bool = False,
    ) -> _Blocks:
        if source is not None:
            if wanted.is_copy:
                ask = self._in_strides
            elif wanted.size_bytes > _SMALL_BYTES:
                ask = self._in_turn
            else:
                ask = self._from_peer
            blocks = ask(source, wanted, index, stop, also_bad=also_bad)
        elif also_bad:
            blocks = self._from_any_file(wanted, index, stop)
        else:
            blocks = self._from_disk(wanted, index, stop)
        async with aclosing(blocks):
            async for block in blocks:
                if len(block) != block_size(wanted.size_bytes, index):
                    raise Corruption(
                        f"blob {wanted.blob_id.hex()}: block {index} has a wrong length"
                    )
                index += 1
                yield block

    async def _from_disk(self, wanted: _Wanted, index: int, stop: int) -> _Blocks:
        """From this node's disk. A bad copy is put away, and a missing one reported, if the catalog counts on it."""
        try:
            file = await self._files.open(
                wanted.blob_id, size_bytes=wanted.size_bytes, crc64=wanted.crc64
            )
            async with file, aclosing(file.read_blocks(index, stop)) as blocks:
                async with self._opening:
                    block = await anext(blocks)
                yield block
                async for block in blocks:
                    yield block
        except FileNotFoundError:
            if any(holder.node == self._self_id for holder in wanted.holders):
                self._on_lost(wanted.blob_id)
            raise
        except Corruption:
            self._bad_copies.report(
                wanted.blob_id, size_bytes=wanted.size_bytes, crc64=wanted.crc64
            )
            raise

    async def _from_any_file(self, wanted: _Wanted, index: int, stop: int) -> _Blocks:
        file = await self._files.open_any(wanted.blob_id, crc64=wanted.crc64, index=index)
        async with file, aclosing(file.read_blocks(index, stop)) as blocks:
            async for block in blocks:
                yield block

    async def _in_turn(
        self, peer: PeerAddress, wanted: _Wanted, index: int, stop: int, *, also_bad: bool
    ) -> _Blocks:
        """As ``_from_peer``, but few at a time wait for their first block."""
        blocks = self._from_peer(peer, wanted, index, stop, also_bad=also_bad)
        async with aclosing(blocks):
            async with _short_turn(self._asking[peer.node]):
                block = await anext(blocks, None)
            while block is not None:
                yield block
                block = await anext(blocks, None)

    async def _in_strides(
        self, peer: PeerAddress, wanted: _Wanted, index: int, stop: int, *, also_bad: bool
    ) -> _Blocks:
        """As ``_from_peer``, but no further ahead of whoever takes the blocks than need be."""
        now, stride = asyncio.get_running_loop().time, 1
        while index < stop:
            end, began, own_s = min(index + stride, stop), now(), 0.0
            blocks = self._from_peer(peer, wanted, index, end, also_bad=also_bad)
            async with aclosing(blocks):
                async for block in blocks:
                    given = now()
                    yield block
                    own_s += now() - given
            index, stride = end, next_stride(stride, holder_s=now() - began - own_s, own_s=own_s)

    async def _from_peer(
        self, peer: PeerAddress, wanted: _Wanted, index: int, stop: int, *, also_bad: bool
    ) -> _Blocks:
        start = index * BLOCK_BYTES
        end = min(stop * BLOCK_BYTES, wanted.size_bytes)
        async with self._peers.get(
            peer,
            wanted.blob_id,
            start,
            end,
            is_copy=wanted.is_copy,
            any_of=wanted.crc64 if also_bad else None,
        ) as answer:
            head = answer.head
            if (head.size_bytes, head.crc64.to_bytes(8, "big")) != (
                wanted.size_bytes,
                wanted.crc64,
            ):
                raise NotHere(f"{peer.node} holds other bytes under this id")
            async with aclosing(answer.body()) as body:
                async for block, _ in body:
                    yield block


class _Wanted:
    """A blob as the catalog describes it. ``is_copy``: to keep it, and nobody waits for it. ``also_bad``: its sound blocks may
    come from copies that count no more.
    """

    __slots__ = ("also_bad", "blob_id", "block_count", "crc64", "holders", "is_copy", "size_bytes")

    def __init__(
        self,
        blob_id: BlobId,
        size_bytes: int,
        crc64: bytes,
        holders: Sequence[PeerAddress],
        *,
        is_copy: bool = False,
    ) -> None:
        self.is_copy = is_copy
        self.also_bad = is_copy
        self.blob_id = blob_id
        self.size_bytes = size_bytes
        self.crc64 = crc64
        self.holders = holders
        self.block_count: Final = block_count(size_bytes)
