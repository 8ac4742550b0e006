"""Schedules the passes that drain a disk, or remove the duplicates from a disk that has returned.

Gateway 0 does the work (``sos.workers.disk_moves``), one step at a time. The record holds the only
durable state, so a drain continues after any restart.
"""

import asyncio
import os
from contextlib import suppress
from copy import replace
from functools import partial
from typing import Final

from msgspec import Struct

from sos.base.errors import DiskFull, Unavailable, is_shortage
from sos.base.reporting.telemetry import log
from sos.blob.disks.attached import FOLLOW_S
from sos.blob.store.layout import FAN_OUT, blob_id_of_name
from sos.cluster.disks.enrolment import with_disk
from sos.cluster.disks.monitor import DiskMonitor
from sos.cluster.disks.probe import in_thread
from sos.cluster.schedulers.jobs import Jobs, JobSlot
from sos.host.filesystem import files
from sos.host.storage.disk_usage import DiskState
from sos.workers.disk_moves import MoveBlobs, MoveStep

_NOTICE_S: Final = 3 * FOLLOW_S  # Every running gateway has read a new record after this time.
_RETRY_S: Final = 5.0


class DrainProgress(Struct):
    """The progress of a drain since it began, or since the core last started."""

    path: str
    started: float  # On the clock of the event loop.
    blobs_done: int = 0
    blobs_total: int = 0
    bytes_done: int = 0
    bytes_total: int = 0
    waiting_for: str = ""
    has_only_quarantined: bool = False


def count_blobs(path: str) -> tuple[int, int]:
    """Return the number of blob files under ``path``, and the disk space that they take.

    This blocks. Raises: OSError.
    """
    count = size_bytes = 0
    for name in FAN_OUT:
        with suppress(FileNotFoundError), os.scandir(os.path.join(path, name)) as entries:
            for entry in entries:
                with suppress(FileNotFoundError):
                    if blob_id_of_name(entry.name) is not None:
                        size_bytes += files.allocated_bytes(entry.stat())
                        count += 1
    return count, size_bytes


class DiskMoves:
    """Runs the passes over the disks, one at a time.

    A blob may have a file on each of two disks. Two concurrent passes could each unlink one of them
    as a duplicate of the other.
    """

    def __init__(self, monitor: DiskMonitor, jobs: Jobs) -> None:
        self.progress: DrainProgress | None = None
        self._monitor = monitor
        self._jobs = jobs
        self._task: asyncio.Task[None] | None = None

    def update(self) -> None:
        """Start the work that the record asks for, if any."""
        if (self._task is None or self._task.done()) and (due := self._due()) is not None:
            self._task = asyncio.create_task(self._run(*due))

    def stop(self) -> None:
        """Cancel the current pass. The next pass starts from the beginning."""
        if self._task is not None:
            self._task.cancel()

    def _due(self) -> tuple[str, int, bool] | None:
        """Return the next disk's path and attachment, and whether it drains."""
        record = self._monitor.record
        for disk in record.disks:
            if disk.state is DiskState.DRAINING:
                return disk.path, disk.attachment, True
        if record.home is DiskState.DRAINING:
            return self._monitor.home, 0, True
        returned = (
            candidate
            for candidate in record.disks
            if candidate.state is DiskState.ACTIVE and candidate.has_duplicates
        )
        return next(((disk.path, disk.attachment, False) for disk in returned), None)

    async def _run(self, path: str, attachment: int, drains: bool) -> None:
        progress = DrainProgress(path, started=asyncio.get_running_loop().time())
        self.progress = progress if drains else None
        try:
            await asyncio.sleep(_NOTICE_S)
            if drains:
                # The totals are only for display. The monitor's probe reports a failing disk.
                with suppress(OSError):
                    totals = await in_thread(partial(count_blobs, path))
                    progress.blobs_total, progress.bytes_total = totals
            while self._due() == (path, attachment, drains):
                if await self._pass(progress, (path, attachment, drains)):
                    async with self._monitor.changing:
                        if self._due() == (path, attachment, drains):
                            await self._finish(path, drains=drains)
        except (Unavailable, OSError) as error:  # ``update`` starts the work again.
            if not is_shortage(error) and not isinstance(error, DiskFull):
                raise
        finally:
            self.progress = None

    async def _pass(self, progress: DrainProgress, due: tuple[str, int, bool]) -> bool:
        """Visit every blob of the disk, and return whether the work is complete."""
        path, _, drains = due
        after: str | None = ""
        found = 0
        obstacle = ""
        while after is not None:
            step = await self._step("" if path == self._monitor.home else path, after)
            if self._due() != due:
                return False
            progress.blobs_done += step.blobs_moved
            progress.bytes_done += step.bytes_moved
            found += step.blobs_found
            if step.is_writing:
                obstacle = "an upload to this disk is in progress"
            progress.waiting_for = obstacle = step.error or obstacle
            after = step.after
        quarantined = step.quarantined if drains else 0
        progress.has_only_quarantined = bool(quarantined) and not found and not obstacle
        if progress.has_only_quarantined:
            progress.waiting_for = f"{quarantined} corrupt replicas in quarantine await repair"
        if progress.waiting_for:
            await asyncio.sleep(_RETRY_S)
            return False
        # Only a pass that finds nothing proves that the disk is empty.
        return not drains or not found

    async def _step(self, path: str, after: str) -> MoveStep:
        # Each step gets a new slot, because the step of a cancelled pass may still be running on a
        # hung disk.
        step = await JobSlot[None, MoveStep](self._jobs).run(MoveBlobs(path, after))
        if isinstance(step, MoveStep):
            return step
        return MoveStep(error=str(step or "gateway 0 is not running"))

    async def _finish(self, path: str, *, drains: bool) -> None:
        record = self._monitor.record
        if path == self._monitor.home:
            await self._monitor.commit(replace(record, home=DiskState.STANDBY))
        else:
            disk = next(disk for disk in record.disks if disk.path == path)
            use = DiskState.DRAINED if drains else disk.use
            await self._monitor.commit(
                with_disk(record, replace(disk, use=use, has_duplicates=False))
            )
        log.info("core.disk.drained" if drains else "core.disk.deduplicated", path=path)
