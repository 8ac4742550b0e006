"""Finds blob files whose size differs from the catalog's, as a crash can leave them.

SOS syncs a file before the catalog lists it. But a disk that ignores flushes, or ``fsck``, can keep
a name and lose the contents, and a listing does not show that. Reading every size costs up to a
seek for each file, so each disk is sampled. If one size is wrong, all files of that disk are
checked.
"""

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass, field
from heapq import merge
from itertools import islice
from math import ceil
from typing import TYPE_CHECKING, Final

from sos.base.errors import DiskFull, Unavailable
from sos.base.reporting.telemetry import log
from sos.blob.rate_limit import DiskStep
from sos.blob.store.files import BlobFiles
from sos.blob.store.format import file_bytes
from sos.blob.store.inventory import SortedIds
from sos.blob.store.layout import FAN_OUT
from sos.catalog.schema.model import BlobId, BlobRecord
from sos.link.jobs import Job

if TYPE_CHECKING:
    from sos.service.catalog_access.client import CatalogClient

_NEWEST_FILES: Final = 1024
_ONE_IN: Final = 64
_STEP_FILES: Final = 128  # About a second on a hard disk, if no inode is cached.
# The limits of a quick sample, for each disk. Such a sample takes a few seconds on a hard disk.
_QUICK_FILES: Final = 256
_QUICK_LISTED_IDS: Final = _QUICK_FILES * _ONE_IN

# Verifies the files of some blobs, and corrects the catalog.
Correct = Callable[[Sequence[BlobRecord]], Awaitable[None]]


class SampleSizes(Job[None, bool], frozen=True):
    """Returns whether the sizes of the node's files are right, as far as a sample can tell."""


def sample_of(directories: Sequence[SortedIds], *, is_partial: bool = False) -> list[BlobId]:
    """Choose the files of one disk whose sizes are checked.

    A crash damages what was written last. After uploads, these are the highest ids. New files may
    have arrived since the crash, but they fill one directory at a time, so the highest id of each
    directory is taken too. Repair writes old ids, which only a sample of all files can find.

    The choice depends on the ids alone. An idle node therefore asks for the same inodes in each
    pass, and does not wake its disk while they are cached.

    ``is_partial`` means that directories were left out, so that the newest files are unknown.
    """
    newest_first = merge(*map(reversed, directories), reverse=True)
    chosen = set(islice(newest_first, 0 if is_partial else _NEWEST_FILES))
    for ids in directories:
        chosen.update(islice(reversed(ids), 1), ids.sample(_ONE_IN))
    return sorted(chosen)


@dataclass(slots=True, kw_only=True)
class SizeCheck:
    """The size checks of one inventory pass, or one quick sample."""

    access: CatalogClient
    files: BlobFiles
    # Called before the full check of a disk, which can be long.
    on_wrong_size: Callable[[], None] = lambda: None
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
        sampled = await self._wrong_sized_among(disk, sample_of(directories), step)
        if not sampled:
            return
        log.warning("inventory.size.wrong", disk=disk or "data", blob=sampled[0].blob.hex())
        self.on_wrong_size()
        self._checked_disks.add(disk)
        # The wrong files of the sample are the only evidence that the disk is suspect. They are
        # quarantined last, so that the next pass finds them again if a crash or a new leader
        # interrupts this check.
        wrong_in_sample = {record.blob for record in sampled}
        for name in FAN_OUT:
            async with step():
                ids = await self.files.list_on(disk, name)
            if isinstance(ids, OSError):
                self.error = f"a blob directory cannot be listed: {ids}"
                continue
            rest = [blob for blob in ids.above(None) if blob not in wrong_in_sample]
            await self._quarantine(disk, await self._wrong_sized_among(disk, rest, step), correct)
        await self._quarantine(disk, sampled, correct)

    async def passes_quick_sample(self, step: DiskStep) -> bool:
        """Return whether a few files of each disk have the right size. Nothing is corrected.

        These files are among those that a pass samples, so the next pass finds the same fault.

        Raises: Unavailable.
        """
        await self.files.attached.refresh()
        checks = (self._passes_quick_sample_on(disk.path, step) for disk in self.files.disks())
        return all(await asyncio.gather(*checks))

    async def _passes_quick_sample_on(self, disk: str, step: DiskStep) -> bool:
        directories: list[SortedIds] = []
        for name in FAN_OUT:
            if sum(map(len, directories)) >= _QUICK_LISTED_IDS:
                break
            async with step():
                ids = await self.files.list_on(disk, name)
            if isinstance(ids, OSError):
                return False
            directories.append(ids)
        chosen = sample_of(directories, is_partial=len(directories) < len(FAN_OUT))
        # Thin the sample evenly. The newest files alone may all be newer than the damage.
        stride = max(ceil(len(chosen) / _QUICK_FILES), 1)
        return not await self._wrong_sized_among(disk, chosen[::stride], step)

    async def _wrong_sized_among(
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
        """Return the rows of ``blobs``. A file without a row has no known size, and no reader."""
        rows = self.access.peek(lambda view: [view.blob_file(blob) for blob in blobs])
        return {record.blob: record for record in filter(None, rows)}

    async def _quarantine(self, disk: str, wrong: Sequence[BlobRecord], correct: Correct) -> None:
        """Quarantine the files of ``wrong``, and record their loss. Nothing is deleted."""
        if not wrong:
            return
        await correct(wrong)
        # ``correct`` normally quarantines the files. But after an interrupted move a blob can be on
        # two disks, and ``correct`` may have read only the valid file on the other disk.
        records = {record.blob: record for record in wrong}
        sizes = {blob: file_bytes(record.size_bytes) for blob, record in records.items()}
        for blob in await self.files.wrong_sized_on(disk, sizes):
            record = records[blob]
            try:
                await self.files.quarantine(blob, size_bytes=record.size_bytes, crc64=record.crc64)
            except (Unavailable, DiskFull) as error:  # One file must not hide the others.
                self.error = f"a file of the wrong size cannot be quarantined: {error}"
