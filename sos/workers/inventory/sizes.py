"""Finds blob files whose size differs from the catalog's, as a crash can leave them.

SOS syncs a file before it counts. But a disk that ignores flushes, or ``fsck``, can keep a name and
lose the contents, and a listing does not show that. Reading every size costs up to a seek for each
file, so each disk is sampled. One wrong size discredits its disk, which is then checked in full.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass, field
from heapq import merge
from itertools import islice
from typing import TYPE_CHECKING, Final

from sos.base.errors import DiskFull, Unavailable
from sos.base.reporting.telemetry import log
from sos.blob.store.format import file_bytes
from sos.blob.store.layout import FAN_OUT
from sos.catalog.schema.model import BlobId, BlobRecord

if TYPE_CHECKING:
    from sos.blob.rate_limit import DiskStep
    from sos.blob.store.files import BlobFiles
    from sos.blob.store.inventory import SortedIds
    from sos.service.catalog_client import CatalogClient

_NEWEST_FILES: Final = 1024
_ONE_IN: Final = 64
_STEP_FILES: Final = 128  # About a second on a hard disk, if no inode is cached.

# Verifies the files of some blobs, and corrects the catalog.
Correct = Callable[[Sequence[BlobRecord]], Awaitable[None]]


def sample_of(directories: Sequence[SortedIds]) -> list[BlobId]:
    """Choose the files of one disk whose sizes are checked.

    A crash damages what was written last. After uploads, these are the highest ids. New files may
    have arrived since the crash, but they fill one directory at a time, so the highest id of each
    directory is taken too. Repair writes old ids, which only a sample of all files can find.

    The choice depends on the ids alone. An idle node therefore asks for the same inodes in each
    pass, and does not wake its disk while they are cached.
    """
    newest_first = merge(*map(reversed, directories), reverse=True)
    chosen = set(islice(newest_first, _NEWEST_FILES))
    for ids in directories:
        chosen.update(islice(reversed(ids), 1), ids.sample(_ONE_IN))
    return sorted(chosen)


@dataclass(slots=True, kw_only=True)
class SizeCheck:
    """The size checks of one inventory pass."""

    access: CatalogClient
    files: BlobFiles
    on_wrong_size: Callable[[], None]  # Called before the full check of a disk, which can be long.
    error: str = field(default="", init=False)  # Why some sizes are unknown.
    _checked_disks: set[str] = field(default_factory=set, init=False)

    async def run(
        self, disk: str, directories: Sequence[SortedIds], step: DiskStep, correct: Correct
    ) -> None:
        """Sample ``directories``, and check all files of ``disk`` if a size is wrong.

        Raises: Unavailable.
        """
        if disk in self._checked_disks:
            return
        sampled = await self._wrong_among(disk, sample_of(directories), step)
        if not sampled:
            return
        log.warning("inventory.size.wrong", disk=disk or "data", blob=sampled[0].blob.hex())
        self.on_wrong_size()
        self._checked_disks.add(disk)
        # The sampled files are the only record that the disk is suspect. They are corrected last,
        # so that the next pass finds them if a crash or a new leader interrupts this one.
        postponed = {record.blob for record in sampled}
        for name in FAN_OUT:
            async with step():
                ids = await self.files.list_on(disk, name)
            if isinstance(ids, OSError):
                self.error = f"a blob directory cannot be listed: {ids}"
                continue
            rest = [blob for blob in ids.above(None) if blob not in postponed]
            await self._remove(disk, await self._wrong_among(disk, rest, step), correct)
        await self._remove(disk, sampled, correct)

    async def _wrong_among(
        self, disk: str, blobs: Sequence[BlobId], step: DiskStep
    ) -> list[BlobRecord]:
        wrong: list[BlobRecord] = []
        for start in range(0, len(blobs), _STEP_FILES):
            async with step():
                records = self._records(blobs[start : start + _STEP_FILES])
                sizes = {blob: file_bytes(record.size_bytes) for blob, record in records.items()}
                wrong += (records[blob] for blob in await self.files.wrong_sized_on(disk, sizes))
        return wrong

    def _records(self, blobs: Sequence[BlobId]) -> dict[BlobId, BlobRecord]:
        """A file without a row has no known size, and nothing relies on it."""
        rows = self.access.peek(lambda view: [view.blob_file(blob) for blob in blobs])
        return {record.blob: record for record in filter(None, rows)}

    async def _remove(self, disk: str, wrong: Sequence[BlobRecord], correct: Correct) -> None:
        """Have the files quarantined, and their loss recorded. Nothing is deleted."""
        if not wrong:
            return
        await correct(wrong)
        # After an interrupted move, the verification may have read a valid file on another disk.
        records = {record.blob: record for record in wrong}
        sizes = {blob: file_bytes(record.size_bytes) for blob, record in records.items()}
        for blob in await self.files.wrong_sized_on(disk, sizes):
            record = records[blob]
            try:
                await self.files.quarantine(blob, size_bytes=record.size_bytes, crc64=record.crc64)
            except (Unavailable, DiskFull) as error:  # One file must not hide the others.
                self.error = f"a file of the wrong size cannot be quarantined: {error}"
