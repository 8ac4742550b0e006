"""Serves client reads of a blob as a stream of verified bytes.

``block_fetch`` chooses the replica: the local disk first, then other holders, with failover in
mid-stream. A short range in the page cache is read directly. Blobs are pinned for slow clients.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import aclosing
from typing import Final, Self

from sos.base.errors import Corruption, ReplicasUnreachable, Unavailable
from sos.blob.block_fetch import BlobRead, BlockFetcher, Blocks, Locate
from sos.blob.rate_limit import unthrottled
from sos.blob.rpc.client import PeerClient
from sos.blob.rpc.handshake import PeerAddress
from sos.blob.rpc.pin_keeper import PinKeeper
from sos.blob.store.files import BlobFiles
from sos.catalog.schema.model import BlobId, NodeId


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
            first, self._first = self._first, None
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
    ) -> None:
        """``members``, ``on_lost`` and ``locate`` are described at ``BlockFetcher``."""
        self._files = files
        self._peers = peers
        self._self_id = self_id
        self.blocks: Final = BlockFetcher(
            files, peers, self_id=self_id, members=members, on_lost=on_lost, locate=locate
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
        """Open the bytes ``[start, stop)`` of a blob. The first block is verified on return.

        Raises:
        - Unavailable: no valid replica was found, and either a listed holder was unreachable or a
          complete local download has not been verified yet.
        - Corruption: every listed holder reported its replica as missing or corrupt.
        """
        stop = size_bytes if stop is None else stop
        assert 0 <= start <= stop <= size_bytes
        wanted = BlobRead(blob_id, size_bytes, crc64, holders)
        first, rest = self._read_cached(wanted, start, stop), None
        if first is None:
            rest = self._read_range(wanted, start, stop)
            try:
                first = await anext(rest, None)
            except (Unavailable, Corruption):
                await self._check_range_is_complete(wanted, start, stop)
                rest = self._read_range(wanted, start, stop)
                first = await anext(rest, None)
        wanted.allow_quarantined = True
        return BlobStream(
            first,
            rest,
            self.pin([(blob_id, wanted.holders)]),
            read_from=lambda position: self._read_range(wanted, start + position, stop),
        )

    async def _check_range_is_complete(self, wanted: BlobRead, start: int, stop: int) -> None:
        """Check that all replicas together, including quarantined ones, cover the whole range.

        Otherwise the client must get an error instead of part of the range. Raises: as ``open``.
        """
        wanted.allow_quarantined = True
        # Check this first: a download that is renamed into place meanwhile is then read below.
        is_downloaded = await self._files.has_complete_download(wanted.blob_id, wanted.size_bytes)
        try:
            async with aclosing(self._read_range(wanted, start, stop)) as blocks:
                async for _ in blocks:
                    pass
        except Corruption as error:
            if is_downloaded:
                raise _unverified(wanted.blob_id) from error
            raise

    async def is_here(self, *, blob_id: BlobId, size_bytes: int, crc64: bytes) -> bool:
        """Read the whole local replica, listed in the catalog or not, and return whether it is
        valid.

        Raises: Unavailable if a complete local download has not been verified yet.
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

    def _read_cached(self, wanted: BlobRead, start: int, stop: int) -> memoryview | None:
        found = self._files.read_cached(wanted.blob_id, start, stop)
        if found is None:
            return None
        layout, pieces = found
        if (layout.size_bytes, layout.crc64.to_bytes(8)) != (wanted.size_bytes, wanted.crc64):
            return None
        return pieces[0] if len(pieces) == 1 else memoryview(b"".join(pieces))

    def _read_range(self, wanted: BlobRead, start: int, stop: int) -> Blocks:
        return self.blocks.fetch(wanted, start, stop, local=True)
