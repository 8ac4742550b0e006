"""Serves client reads of a blob as a stream of verified bytes.

``block_fetch`` chooses the replica: the local disk first, then other holders, with failover in
mid-stream. A short range in the page cache is read directly. Blobs are pinned for slow clients.
An encoded blob is read by ``erasure.reader``. A stream continues when its blob changes form.
"""

from collections.abc import Callable, Collection, Sequence
from contextlib import aclosing
from typing import Final, Self

from sos.base.errors import Corruption, ReplicasUnreachable, Unavailable
from sos.base.limits import READ_AHEAD_BYTES_MAX
from sos.blob.block_fetch import BlobRead, BlockFetcher, Blocks, Locate
from sos.blob.erasure.reader import FragmentReader
from sos.blob.location import Location, Stripe
from sos.blob.rate_limit import unthrottled
from sos.blob.rpc.client import PeerClient
from sos.blob.rpc.handshake import PeerAddress
from sos.blob.rpc.pin_keeper import PinKeeper
from sos.blob.store.files import BlobFiles
from sos.blob.store.format import piece_stop
from sos.catalog.schema.model import BlobId, NodeId

_RESUME_BLOCKS: Final = 16  # More than a stream usually sends between two restarts.


def _unverified(blob_id: BlobId) -> Unavailable:
    return ReplicasUnreachable(f"blob {blob_id.hex()}: its only replica has not been verified yet")


class BlobStream:
    """An async iterator over the verified bytes of a range. ``async with`` releases its source."""

    def __init__(
        self,
        first: memoryview | None,
        rest: Blocks | None,
        pinning: PinKeeper,
        *,
        read_from: Callable[[int], Blocks],
    ) -> None:
        """``read_from`` reopens the range at an offset relative to its start."""
        self._first = first
        self._rest = rest
        self._pinning = pinning
        self._read_from = read_from

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> memoryview:
        """Return the next piece. Raises: Unavailable or Corruption if no holder can supply it."""
        if self._first is not None:
            first = self._first
            self._first = None
            return first
        if self._rest is None:
            raise StopAsyncIteration
        return await anext(self._rest)

    async def restart(self, position: int) -> None:
        """Release all buffered data, and continue at ``position`` bytes into the range."""
        self._first = None
        if self._rest is not None:
            await self._rest.aclose()
        self._rest = self._read_from(position)

    async def aclose(self) -> None:
        self._pinning.stop()
        if self._rest is not None:
            await self._rest.aclose()

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.aclose()


class BlobReader:
    """Opens blobs for client reads. Each gateway has one."""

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
        read_ahead_bytes: int = READ_AHEAD_BYTES_MAX,
        on_decoded: Callable[[int], None] = lambda _: None,
    ) -> None:
        """``BlockFetcher`` and ``FragmentReader`` describe the arguments."""
        self._files = files
        self._peers = peers
        self._self_id = self_id
        self.blocks: Final = BlockFetcher(
            files,
            peers,
            self_id=self_id,
            members=members,
            on_lost=on_lost,
            locate=locate,
            unreachable=unreachable,
        )
        self.fragments: Final = FragmentReader(
            self.blocks, read_ahead_bytes=read_ahead_bytes, on_decoded=on_decoded
        )

    async def open(
        self,
        *,
        blob_id: BlobId,
        size_bytes: int,
        crc64: bytes,
        holders: Sequence[PeerAddress],
        stripe: Stripe | None = None,
        start: int = 0,
        stop: int | None = None,
    ) -> BlobStream:
        """Open the bytes ``[start, stop)`` of a blob. The first block is verified on return.

        Raises:
        - Unavailable: no valid replica was found, and either a listed holder was unreachable or a
          complete local download has not been verified yet.
        - Corruption: every listed holder reported its replica as missing or corrupt, or too few
          fragments are left.
        """
        stop = size_bytes if stop is None else stop
        assert 0 <= start <= stop <= size_bytes
        wanted = BlobRead(blob_id, size_bytes, crc64, holders, stripe=stripe)
        first = None
        rest = None
        if stripe is None:
            first = self.blocks.read_cached(wanted, start, stop)
        elif not self.fragments.seems_readable(stripe):
            await self._check_slices(wanted, stripe, start, stop)
        if first is None:
            rest = self.read(wanted, start, stop)
            try:
                first = await anext(rest, None)
            except Unavailable, Corruption:
                if wanted.stripe is not None:  # Quarantined fragments have been tried.
                    raise
                await self._check_range_is_complete(wanted, start, stop)
                rest = self.read(wanted, start, stop)
                first = await anext(rest, None)
        wanted.allow_quarantined = True
        wanted.pins = self.pin(Location(wanted.holders, wanted.stripe).files(blob_id))
        return BlobStream(
            first,
            rest,
            wanted.pins,
            read_from=lambda position: self._resume(wanted, start + position, stop),
        )

    async def read(self, wanted: BlobRead, start: int, stop: int) -> Blocks:
        """Yield ``[start, stop)`` from replicas or fragments, without pins. Raises: as ``open``."""
        while start < stop:
            if (stripe := wanted.stripe) is None:
                pieces = self.blocks.fetch(wanted, start, stop, local=True)
            else:
                pieces = self.fragments.read(wanted, stripe, start, stop)
            try:
                async for piece in pieces:
                    start += len(piece)
                    yield piece
            except Unavailable, Corruption:
                if stripe is not None:  # A fetch of replicas has already looked the blob up again.
                    await self.blocks.follow_move(wanted)
                if wanted.stripe is stripe:
                    raise
            finally:
                await pieces.aclose()

    async def _resume(self, wanted: BlobRead, start: int, stop: int) -> Blocks:
        """Continue after a restart, at first with one request for each block of a fragment.

        A busy gateway restarts a stream often, and each abandoned response costs a connection.
        """
        single_blocks = _RESUME_BLOCKS
        while start < stop:
            end = stop
            if wanted.stripe is not None and single_blocks:
                _, offset, slice_stop = wanted.stripe.slices(start, stop)[0]
                end = start + piece_stop(offset, slice_stop) - offset
                single_blocks -= 1
            async with aclosing(self.read(wanted, start, end)) as pieces:
                async for piece in pieces:
                    yield piece
            start = end

    def seems_readable(self, location: Location) -> bool:
        """Return False if a read is expected to fail."""
        holders, stripe = location
        return bool(holders) if stripe is None else self.fragments.seems_readable(stripe)

    async def _check_slices(self, wanted: BlobRead, stripe: Stripe, start: int, stop: int) -> None:
        """Read a byte of each slice, so that a client gets an error instead of a short body."""
        for number, offset, _stop in stripe.slices(start, stop):
            position = number * stripe.slice_bytes + offset
            async for _ in self.read(wanted, position, position + 1):
                pass

    async def _check_range_is_complete(self, wanted: BlobRead, start: int, stop: int) -> None:
        """Check that all replicas together, including quarantined ones, cover the whole range.

        Otherwise the client must get an error instead of part of the range. Raises: as ``open``.
        """
        wanted.allow_quarantined = True
        # Check this first: a download that is renamed into place meanwhile is then read below.
        is_downloaded = await self._files.has_complete_download(wanted.blob_id, wanted.size_bytes)
        try:
            async with aclosing(self.read(wanted, start, stop)) as blocks:
                async for _ in blocks:
                    pass
        except Corruption as error:
            if is_downloaded:
                raise _unverified(wanted.blob_id) from error
            raise

    async def is_here(self, *, blob_id: BlobId, size_bytes: int, crc64: bytes) -> bool:
        """Read the whole local replica, and return whether it is valid.

        The catalog need not list the replica. Raises: Unavailable if a complete local download has
        not been verified yet.
        """
        is_downloaded = await self._files.has_complete_download(blob_id, size_bytes)
        if await self.blocks.has_valid_local_replica(
            BlobRead(blob_id, size_bytes, crc64, ()), unthrottled, lambda _: None
        ):
            return True
        if is_downloaded:
            raise _unverified(blob_id)
        return False

    def pin(self, copies: Sequence[tuple[BlobId, Sequence[PeerAddress]]]) -> PinKeeper:
        """Pin blobs at their holders for a slow reader, until the result is stopped."""
        return PinKeeper(self._files, self._peers, self_id=self._self_id, copies=copies)

    async def close(self) -> None:
        """Wait until the corrupt replicas found so far are quarantined."""
        await self.blocks.close()
