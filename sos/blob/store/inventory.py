"""Pages through the sorted ids of all blob files of a node."""

import asyncio
from bisect import bisect_right
from collections import deque
from collections.abc import Awaitable, Callable, Iterator, Sequence
from heapq import merge
from itertools import groupby, islice, pairwise
from typing import Final

from sos.base.errors import Unavailable
from sos.blob.store.disk_threads import DiskThreads
from sos.blob.store.format import BLOB_ID_BYTES
from sos.catalog.schema.model import BlobId

_PAGE_IDS: Final = 4096  # A full page takes 64 KiB on the wire.
_COMPARISONS_MAX: Final = 16  # An evicted token only costs another scan.
_RANDOM_BYTE: Final = 14  # The offset of a byte that is random in every id. See ``sos.blob.ids``.


class SortedIds:
    """Sorted ids packed into one bytes object, at 16 bytes each instead of 57."""

    def __init__(self, joined: bytes) -> None:
        self._joined = joined

    def __len__(self) -> int:
        return len(self._joined) // BLOB_ID_BYTES

    def __getitem__(self, index: int) -> BlobId:
        return BlobId(self._joined[index * BLOB_ID_BYTES : (index + 1) * BLOB_ID_BYTES])

    def __contains__(self, blob_id: object) -> bool:
        if not isinstance(blob_id, bytes):
            return False
        index = bisect_right(self, blob_id)
        return index > 0 and self[index - 1] == blob_id

    def __reversed__(self) -> Iterator[BlobId]:
        return (self[index] for index in reversed(range(len(self))))

    def sample(self, one_in: int) -> Iterator[BlobId]:
        """Iterate over about one id in ``one_in``, up to 256, chosen by a random byte of the id."""
        column = self._joined[_RANDOM_BYTE::BLOB_ID_BYTES]
        for value in range(0, 256, one_in):
            index = -1
            while (index := column.find(value, index + 1)) >= 0:
                yield self[index]

    def above(self, after: BlobId | None) -> Iterator[BlobId]:
        """Iterate over the ids greater than ``after``."""
        first = 0 if after is None else bisect_right(self, after)
        starts = range(first * BLOB_ID_BYTES, len(self._joined), BLOB_ID_BYTES)
        return (BlobId(self._joined[start : start + BLOB_ID_BYTES]) for start in starts)

    def discard_above(self, through: BlobId) -> None:
        self._joined = self._joined[: bisect_right(self, through) * BLOB_ID_BYTES]


class InventoryPages:
    """Keeps one scan of all directories while its pages are read."""

    def __init__(
        self, scan: Callable[[], Awaitable[list[SortedIds]]], threads: DiskThreads
    ) -> None:
        self._scan = scan
        self._threads = threads
        self._lock = asyncio.Lock()
        self._scanned: list[SortedIds] | None = None
        # Tokens of the comparisons that began before the current scan.
        self._comparisons: deque[str] = deque(maxlen=_COMPARISONS_MAX)

    async def page(self, after: BlobId | None, limit: int, comparison: str) -> list[BlobId]:
        """See ``BlobFiles.inventory``."""
        async with self._lock:
            if after is None or self._scanned is None or comparison not in self._comparisons:
                self._scanned = await self._scan()
                if comparison not in self._comparisons:
                    self._comparisons.append(comparison)
            page = await self._threads.submit(_page, self._scanned, after, limit)
            if len(page) < limit:
                self._scanned = None
            return page


def merged_ids(scanned: Sequence[SortedIds], after: BlobId | None) -> Iterator[BlobId]:
    """Iterate over the ids above ``after`` in order. A blob that is on two disks is listed once."""
    return (blob_id for blob_id, _ in groupby(merge(*(ids.above(after) for ids in scanned))))


def _page(scanned: Sequence[SortedIds], after: BlobId | None, limit: int) -> list[BlobId]:
    return list(islice(merged_ids(scanned, after), limit))


class InventoryCursor:
    """Pages through one member's blob files. The blobs must be looked up in ascending order."""

    def __init__(self, read_page: Callable[[BlobId | None, int], Awaitable[list[BlobId]]]) -> None:
        self._read_page = read_page
        self._ids: deque[BlobId] = deque()
        self._after: BlobId | None = None
        self._has_more = True

    async def has(self, blob: BlobId) -> bool:
        while True:
            while self._ids and self._ids[0] < blob:
                self._after = self._ids.popleft()
            if self._ids:
                return self._ids[0] == blob
            if not self._has_more:
                return False
            page = await self._read_page(self._after, _PAGE_IDS)
            if any(first >= second for first, second in pairwise((self._after or b"", *page))):
                # A listing that does not ascend might never end.
                raise Unavailable("the inventory is not in ascending order")
            self._ids.extend(page)
            self._has_more = len(self._ids) == _PAGE_IDS
