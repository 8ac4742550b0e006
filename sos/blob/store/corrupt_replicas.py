"""Quarantines corrupt local replicas in the background, after a read has found them."""

import asyncio
from collections.abc import Callable

from sos.base.errors import DiskFull, FatalStop, Unavailable
from sos.base.reporting.telemetry import log
from sos.blob.store.files import BlobFiles
from sos.catalog.schema.model import BlobId


class CorruptReplicaHandler:
    """Runs one quarantine task per blob, and calls ``on_lost`` once the replica has been moved."""

    def __init__(self, files: BlobFiles, on_lost: Callable[[BlobId], None]) -> None:
        self._files = files
        self._on_lost = on_lost
        self._tasks: dict[BlobId, asyncio.Task[None]] = {}

    def report(
        self, blob_id: BlobId, *, size_bytes: int | None = None, crc64: bytes | None = None
    ) -> None:
        """Verify a replica that failed a read again, and quarantine it if it is corrupt.

        The work runs in the background, so that the request does not wait for it.
        """
        if blob_id not in self._tasks:
            task = asyncio.ensure_future(self._quarantine(blob_id, size_bytes, crc64))
            self._tasks[blob_id] = task
            task.add_done_callback(lambda _: self._tasks.pop(blob_id, None))

    async def _quarantine(
        self, blob_id: BlobId, size_bytes: int | None, crc64: bytes | None
    ) -> None:
        try:
            moved = await self._files.quarantine(blob_id, size_bytes=size_bytes, crc64=crc64)
        except DiskFull, Unavailable, FatalStop:
            return  # The next read reports the replica again, or the process is exiting.
        if moved:
            log.error("blob.quarantined", blob=blob_id.hex())
            self._on_lost(blob_id)

    async def close(self) -> None:
        """Wait for the running quarantine tasks."""
        if self._tasks:
            await asyncio.wait(tuple(self._tasks.values()))
