"""Lists this node's blob files in id order, one window of ids at a time.

Ids are spread over the directories by their last byte, so each window reads all directories.
"""

from collections.abc import Iterator, Sequence
from typing import Final

from msgspec import Struct

from sos.blob.rate_limit import DiskStep
from sos.blob.store.files import BlobFiles
from sos.blob.store.inventory import SortedIds, merged_ids
from sos.blob.store.layout import FAN_OUT
from sos.catalog.schema.model import BlobId

_WINDOW_IDS: Final = 2 * 1024 * 1024  # The ids of a full window take 32 MiB.
_SAMPLE_IDS: Final = 4096
_STEP_IDS: Final = 4096  # Small directories share a step, up to about this many files.


class Window(Struct, frozen=True):
    """The ids of all files in one range, which ends at ``through``, in ascending order."""

    ids: Iterator[BlobId]
    through: bytes
    unreadable: dict[int, str]  # By directory number, why the directory could not be listed.
    disks: dict[str, list[SortedIds]]  # The same ids by the path of their disk.


class LocalListing:
    """The files on all disks of this node. A window may miss a file that moves between disks."""

    def __init__(self, files: BlobFiles, expected_count: int) -> None:
        self._files = files
        self._step_directories = max(_STEP_IDS * len(FAN_OUT) // max(expected_count, 1), 1)

    async def window(self, after: bytes, through: bytes, step: DiskStep) -> Window:
        """Return the next files above ``after``. The window may end before ``through``."""
        directories: list[SortedIds] = []
        disks: dict[str, list[SortedIds]] = {}
        unreadable: dict[int, str] = {}
        for start in range(0, len(FAN_OUT), self._step_directories):
            names = FAN_OUT[start : start + self._step_directories]
            async with step():
                listed = await self._files.list_ids(names, after, through)
            for disk, results in listed.items():
                for name, result in results:
                    if isinstance(result, OSError):
                        unreadable[FAN_OUT.index(name)] = str(result)
                    elif result:
                        directories.append(result)
                        disks.setdefault(disk, []).append(result)
            if sum(map(len, directories)) > _WINDOW_IDS:
                through = _shorten(directories)
        return Window(merged_ids(directories, None), through, unreadable, disks)

    async def absent(self, blobs: Sequence[BlobId]) -> list[BlobId]:
        """Return those of ``blobs`` that have no file."""
        return await self._files.absent(blobs)


def _shorten(directories: list[SortedIds]) -> BlobId:
    """Discard the highest ids until about an eighth of the window is free. Return its new end."""
    count = sum(map(len, directories))
    stride = max(count // _SAMPLE_IDS, 1)
    sample = sorted(ids[index] for ids in directories for index in range(0, len(ids), stride))
    through = sample[len(sample) * _WINDOW_IDS * 7 // (8 * count)]
    for ids in directories:
        ids.discard_above(through)
    return through
