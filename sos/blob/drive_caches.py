"""Reads the blob files of the store's other drives from the page cache, without their gateways.

Only a drive's own gateway waits for its disk, and reports its files as missing or corrupt. After a
cache miss or any failure here, the caller asks that gateway. No file stays open between two blocks.
"""

import asyncio
from typing import Final

from sos.base.disk_health import BUSY_S
from sos.blob.store.cached_reader import CachedRange, CachedReader
from sos.blob.store.disk_threads import DiskThreads
from sos.catalog.schema.model import BlobId, NodeId

_BLOCKS_MAX: Final = 128  # For each drive, the section checksums take about 64 KiB.


class DriveCaches:
    """Each drive has a thread, because read-ahead or the close of a deleted file can block."""

    def __init__(self) -> None:
        self._directories: dict[NodeId, str] = {}
        self._readers: dict[str, tuple[CachedReader, DiskThreads]] = {}

    def add(self, node: NodeId, directory: str) -> None:
        """Note the blob directory that ``node`` has named on a private socket."""
        self._directories[node] = directory
        if directory not in self._readers:
            # A cached read has no fatal errors.
            thread = DiskThreads(count=1, name="blob-drive", on_fatal=lambda _: None)
            self._readers[directory] = CachedReader(directory, blocks_max=_BLOCKS_MAX), thread

    async def read(
        self, node: NodeId, blob_id: BlobId, start: int, stop: int
    ) -> CachedRange | None:
        """Return a verified range, or None if it is not available within ``BUSY_S``.

        Raises: Unavailable.
        """
        if node not in self._directories:
            return None
        reader, thread = self._readers[self._directories[node]]
        if thread.is_behind(BUSY_S):
            return None
        job = thread.submit(reader.read, blob_id, start, stop)
        # A job that takes longer keeps running, and later reads skip this drive until it ends.
        await asyncio.wait((job,), timeout=BUSY_S)
        return job.result() if job.done() else None
