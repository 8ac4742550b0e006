"""Moves blobs off a draining disk, and removes the duplicates on a disk that has returned.

A file is unlinked only after another disk has a verified, durable file of the same blob. The node
holds the blob throughout, so the catalog is not involved. The disk's files are the only state, so a
crash only repeats the move that was in progress.

A lookup that finds nothing asks all disks again, so it cannot miss a moving blob. A pass over a
draining disk first removes the gateways' idle temporary directories there, so that no late upload
can add a file behind the pass.
"""

import asyncio
from collections.abc import Callable
from contextlib import aclosing, suppress
from typing import Final

from msgspec import Struct

from sos.base.errors import Corruption, DiskFull, Unavailable
from sos.base.limits import RESYNC_BLOB_BYTES
from sos.base.reporting.telemetry import log
from sos.blob.disks.attached import OpenDisk
from sos.blob.rate_limit import Throttle
from sos.blob.store.files import BlobFile, BlobFiles
from sos.blob.store.layout import FAN_OUT
from sos.blob.store.reader import DamagedInode
from sos.catalog.schema.model import BlobId
from sos.host.storage.disk_usage import DiskState
from sos.link.jobs import Job, Report

_STEP_S: Final = 1.0  # A step ends after this time, so that the core sees progress.


class MoveStep(Struct):
    """The result of one step of a pass over a disk."""

    after: str | None = None  # Where the next step continues. None at the end of the pass.
    blobs_found: int = 0
    blobs_moved: int = 0
    bytes_moved: int = 0
    error: str = ""  # Why a blob could not be moved, or "".
    is_writing: bool = False  # An upload may still add a blob. Set by the first step.
    quarantined: int = 0  # The number of quarantined files on the disk. Set by the last step.


class MoveBlobs(Job[None, MoveStep], frozen=True):
    """One step of a pass over a disk."""

    path: str  # Empty for the data directory.
    after: str  # The last blob of the previous step. Empty at the beginning of a pass.


class DiskMover:
    """Runs the steps of a pass over one disk. The core schedules them, one at a time."""

    def __init__(
        self, files: BlobFiles, *, throttle: Throttle, on_lost: Callable[[BlobId], None]
    ) -> None:
        self._files = files
        self._throttle = throttle
        self._on_lost = on_lost

    async def step(self, job: MoveBlobs, report: Report[None]) -> MoveStep:
        """Move blobs for about ``_STEP_S``, beginning above ``job.after``. Raises: Unavailable."""
        path = job.path
        after = job.after
        await self._files.attached.refresh()
        source = next((disk for disk in self._files.disks() if disk.path == path), None)
        if source is None:
            raise Unavailable("the disk is not in service")
        step = MoveStep()
        loop = asyncio.get_running_loop()
        if not after and source.state is DiskState.DRAINING:
            # The data directory (the empty path) is not sealed. It stays in service, so a blob that
            # arrives there late can still be read.
            step.is_writing = await source.directory.is_writing(seals=bool(path))
        deadline = loop.time() + _STEP_S
        last = BlobId(bytes.fromhex(after)) if after else None
        for name in FAN_OUT[last[-1] if last else 0 :]:
            (found,) = await source.directory.scan([name])
            for blob_id in found.above(last):
                step.blobs_found += 1
                try:
                    await self._move(source, blob_id, step)
                except (DiskFull, Unavailable) as error:
                    step.error = str(error)
                if loop.time() >= deadline:
                    step.after = blob_id.hex()
                    return step
            last = None
        step.quarantined = len(await source.directory.quarantined())
        return step

    async def _move(self, source: OpenDisk, blob_id: BlobId, step: MoveStep) -> None:
        """Unlink the blob from ``source`` once another disk has it, copying it during a drain.

        A file that proves corrupt while it is copied is quarantined and reported as lost.
        """
        async with self._files.lock_blobs((blob_id,)):
            try:
                size_bytes = await self._verify_on_other_disk(source, blob_id)
                if size_bytes is None and source.state is DiskState.DRAINING:
                    size_bytes = await self._copy(source, blob_id)
            except DamagedInode:
                self._on_lost(blob_id)
                return
            except FileNotFoundError:
                return  # Garbage collection has unlinked the file.
            except Corruption:
                if await source.directory.quarantine(blob_id):
                    log.error("blob.quarantined", blob=blob_id.hex())
                    self._on_lost(blob_id)
                return
            if size_bytes is None:
                return
            if await source.directory.drop(blob_id):
                step.blobs_moved += 1
                step.bytes_moved += size_bytes
            else:
                step.error = "a reader has pinned a blob"

    async def _verify_on_other_disk(self, source: OpenDisk, blob_id: BlobId) -> int | None:
        """Return the blob's size if another disk has an intact, durable file of it."""
        for disk in self._files.disks():
            # A file on another draining disk does not count, because it will be unlinked too.
            if disk.path == source.path or disk.state is DiskState.DRAINING:
                continue
            with suppress(FileNotFoundError, Corruption):
                async with await disk.directory.open(blob_id, from_disk=True) as file:
                    await self._read(file)
                if await disk.directory.exists(blob_id):  # This also makes the file durable.
                    return file.size_bytes
        return None

    async def _read(self, file: BlobFile) -> None:
        await self._throttle(RESYNC_BLOB_BYTES)
        async with aclosing(file.read_blocks(0, file.block_count)) as blocks:
            async for block in blocks:
                await self._throttle(len(block))

    async def _copy(self, source: OpenDisk, blob_id: BlobId) -> int:
        await self._throttle(RESYNC_BLOB_BYTES)
        # If the drain is cancelled, the source accepts blobs again. ``but`` keeps it from being
        # chosen, which would make ``_move`` unlink the only file.
        async with (
            await source.directory.open(blob_id) as file,
            await self._files.create_replica(blob_id, file.size_bytes, but=source.path) as sink,
            aclosing(file.read_blocks(0, file.block_count)) as blocks,
        ):
            async for block in blocks:
                await sink.write(block)
                await self._throttle(len(block))
            if sink.crc64 != file.crc64:
                raise Corruption(f"blob {blob_id.hex()}: whole-blob checksum mismatch")
            await sink.commit()
            return file.size_bytes
