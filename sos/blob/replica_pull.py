"""Copies one missing replica from its holders to the local disk, for resync and scrub repair."""

from collections import Counter
from collections.abc import Callable, Sequence
from contextlib import aclosing

from sos.base.checksum import crc32
from sos.base.errors import Corruption
from sos.base.failpoints import hit
from sos.blob.block_fetch import BlobRead, BlockFetcher
from sos.blob.rate_limit import Throttle, unthrottled
from sos.blob.rpc.handshake import PeerAddress
from sos.blob.store.files import BlobFiles
from sos.blob.store.partial import CorruptPartialDownload
from sos.catalog.schema.model import BlobId, NodeId


def least_busy_first(
    holders: Sequence[PeerAddress], pulls_in_flight: Counter[NodeId], blob_id: BlobId
) -> list[PeerAddress]:
    """Order ``holders`` by their number of pulls in flight, fewest first.

    Without this, all pulls would end up queued at the slowest holder.
    """
    first = crc32(blob_id) % max(len(holders), 1)  # Ties are broken by blob id, to spread the load.
    return sorted(
        [*holders[first:], *holders[:first]], key=lambda holder: pulls_in_flight[holder.node]
    )


class ReplicaPuller:
    """Pulls replicas one blob at a time. ``rpc.batch_fetch`` pulls small blobs in batches."""

    def __init__(self, files: BlobFiles, blocks: BlockFetcher, *, self_id: NodeId) -> None:
        self._files = files
        self._blocks = blocks
        self._self_id = self_id
        self._pulling: Counter[NodeId] = Counter()  # Pulls in flight, by first source.

    async def pull(
        self,
        *,
        blob_id: BlobId,
        size_bytes: int,
        crc64: bytes,
        holders: Sequence[PeerAddress],
        throttle: Throttle = unthrottled,
        progress: Callable[[int], None] = lambda _: None,
    ) -> int:
        """Copy a replica from ``holders`` to the local disk, and return the bytes transferred.

        The result is 0 if a valid replica was already present. ``throttle`` is awaited for each
        block, whether it is read locally or remotely. ``progress`` receives the replica's size so
        far.

        Raises: the errors of ``BlobReader.open``, DiskFull, FatalStop.
        """
        others = [holder for holder in holders if holder.node != self._self_id]
        sources = least_busy_first(others, self._pulling, blob_id)
        wanted = BlobRead(blob_id, size_bytes, crc64, sources, is_resync=True)
        asked = Counter(source.node for source in sources[:1])
        self._pulling += asked
        try:
            async with self._files.lock_blobs((blob_id,)):
                if await self._blocks.has_valid_local_replica(wanted, throttle, progress):
                    return 0
                try:
                    return await self._copy(wanted, throttle, progress, resume=True)
                except CorruptPartialDownload:
                    return await self._copy(wanted, throttle, progress, resume=False)
        finally:
            self._pulling -= asked

    async def verify(
        self, *, blob_id: BlobId, size_bytes: int, crc64: bytes, throttle: Throttle
    ) -> bool:
        """Read the local replica and return whether it is valid. A corrupt one is quarantined.

        Raises: Unavailable if the file cannot be read now.
        """
        wanted = BlobRead(blob_id, size_bytes, crc64, (), is_resync=True)
        if await self._blocks.has_valid_local_replica(wanted, throttle, lambda _: None):
            return True
        if await self._files.quarantine(blob_id, size_bytes=size_bytes, crc64=crc64):
            return False
        # ``quarantine`` read the file again, and found it either valid or missing.
        return await self._files.exists(blob_id)

    async def _copy(
        self,
        wanted: BlobRead,
        throttle: Throttle,
        progress: Callable[[int], None],
        *,
        resume: bool,
    ) -> int:
        """Download the replica and return the bytes transferred.

        ``resume`` resumes the partial download of an earlier attempt. Raises:
        CorruptPartialDownload.
        """
        size_bytes = wanted.size_bytes
        async with await self._files.create_replica(wanted.blob_id, size_bytes) as sink:
            resumed_bytes = await sink.resume(size_bytes, throttle) if resume else 0
            blocks = self._blocks.fetch(wanted, resumed_bytes, size_bytes, local=False)
            async with aclosing(blocks):
                async for block in blocks:
                    await sink.write(block)
                    hit("resync.blob.partial")
                    progress(sink.size_bytes)
                    await throttle(len(block))
            if sink.size_bytes != size_bytes or sink.crc64 != wanted.crc64:
                # A power loss may have corrupted the resumed part, which was not synced.
                error = CorruptPartialDownload if resumed_bytes else Corruption
                raise error(f"blob {wanted.blob_id.hex()}: whole-blob checksum mismatch")
            await sink.commit()
            return size_bytes - resumed_bytes
