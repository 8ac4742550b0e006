"""Reads short ranges of blobs from the page cache, on the event loop.

A file has one checksum for each block, so the first range in a block costs the whole block. The
reader then remembers the running checksum at the end of each section of that block. Later ranges
read and verify only their sections.

The reader uses ``RESOLVE_CACHED``, ``O_NOATIME``, ``cachestat`` and ``RWF_NOWAIT``, which need
Linux 5.12 and ext4, XFS or Btrfs.
"""

from array import array
from collections import OrderedDict
from contextlib import closing
from functools import cache
from typing import Final, NamedTuple

from sos.base.checksum import crc64nvme
from sos.base.errors import Corruption, Unavailable
from sos.base.limits import BLOCK_BYTES, KIB
from sos.base.reporting.telemetry import log
from sos.blob.store.format import BlobLayout, block_size, piece_stop
from sos.blob.store.layout import blob_path
from sos.blob.store.reader import OpenedFile
from sos.catalog.schema.model import BlobId
from sos.host.storage.cached_disk import CachedDisk, cached_read_obstacle

_SECTION_BYTES: Final = 64 * KIB
_BLOCKS_MAX: Final = 2048  # The checksums of this many blocks take about 1 MiB.


class CachedRange(NamedTuple):
    """Verified bytes, a piece per block, with the size and checksum of their whole blob."""

    layout: BlobLayout
    pieces: list[memoryview]


class CachedReader:
    """Reads the blobs of one directory without waiting for its disk."""

    def __init__(self, directory: str, *, blocks_max: int = _BLOCKS_MAX) -> None:
        self._blocks_max = blocks_max
        self._directory = directory
        self._disk = CachedDisk()
        # The running checksums by blob and block index, oldest first. Each array starts with 0.
        self._running: OrderedDict[tuple[BlobId, int], array[int]] = OrderedDict()

    def read(self, blob_id: BlobId, start: int, stop: int) -> CachedRange | None:
        """Return ``[start, stop)``, or None after any failure. A normal read finds the cause."""
        path = blob_path(self._directory, blob_id)
        pieces = []
        try:
            with closing(OpenedFile(self._disk, path, blob_id)) as file:
                if stop > file.layout.size_bytes:
                    return None
                while start < stop:
                    pieces.append(self._read_piece(file, blob_id, start, piece_stop(start, stop)))
                    start += len(pieces[-1])
        except Unavailable, Corruption:
            return None
        return CachedRange(file.layout, pieces)

    def _read_piece(self, file: OpenedFile, blob_id: BlobId, start: int, stop: int) -> memoryview:
        if file.only_block is not None:
            return _cut(file.only_block, start, stop)
        index, offset = divmod(start, BLOCK_BYTES)
        count = stop - start
        block_bytes = block_size(file.layout.size_bytes, index)
        if count == block_bytes:
            return file.read_block(index)
        running = self._running.get((blob_id, index))
        if running is None or running[-1] != file.table[index]:
            block = file.read_unverified(start - offset, block_bytes)
            self._verify_and_remember(blob_id, index, block, file.table[index])
            return _cut(block, offset, offset + count)
        first, skipped = divmod(offset, _SECTION_BYTES)
        end = -(-(offset + count) // _SECTION_BYTES)
        read_bytes = min(end * _SECTION_BYTES, block_bytes) - first * _SECTION_BYTES
        sections = file.read_unverified(start - skipped, read_bytes)
        if crc64nvme(sections, running[first]) != running[end]:
            raise Corruption(f"blob {blob_id.hex()}: a section of block {index} has changed")
        return sections[skipped : skipped + count]

    def _verify_and_remember(
        self, blob_id: BlobId, index: int, block: memoryview, crc: int
    ) -> None:
        running = array("Q", [0])
        for at in range(0, len(block), _SECTION_BYTES):
            running.append(crc64nvme(block[at : at + _SECTION_BYTES], running[-1]))
        if running[-1] != crc:
            raise Corruption(f"blob {blob_id.hex()}: block {index} fails its checksum")
        self._running[blob_id, index] = running
        if len(self._running) > self._blocks_max:
            self._running.popitem(last=False)


def cached_reader_for(directory: str) -> CachedReader | None:
    """Return a reader if the host allows cached reads of ``directory``. This call may block."""
    if obstacle := cached_read_obstacle(directory):
        _log_once(obstacle)
        return None
    return CachedReader(directory)


@cache
def _log_once(obstacle: str) -> None:
    log.info("blob.cached_reads.off", why=obstacle, effect="short reads use more CPU")


def _cut(block: memoryview, start: int, stop: int) -> memoryview:
    """Copy a small piece, so that a slow client does not keep the whole block in memory."""
    piece = block[start:stop]
    return piece if 2 * len(piece) >= len(block) else memoryview(bytes(piece))
