"""Reads and writes runs: sorted catalog rows, in compressed segments of bounded size.

A backup's rows are the merge of its runs. The newest run that has a key decides its value, and a
value of None deletes the row.
"""

import asyncio
import zlib
from bisect import bisect_right
from collections.abc import AsyncGenerator, Sequence
from operator import itemgetter
from typing import Final

from sos.base import failpoints
from sos.base.limits import MIB
from sos.base.packing import PackingError, pack, unpack
from sos.tools.movers.backup.errors import DamagedFile
from sos.tools.movers.backup.manifest import Manifest, Run, Segment
from sos.tools.movers.backup.repository import ROWS, Repository, random_name
from sos.tools.movers.backup.uploads import Uploads

Row = tuple[bytes, bytes]
Change = tuple[bytes, bytes | None]

RUNS_MAX: Final = 12  # A reader holds one segment of each run in memory.
_SEGMENT_BYTES: Final = MIB  # Before compression.
_KEY: Final = itemgetter(0)


async def read_rows(
    repository: Repository, manifest: Manifest, start: bytes = b"", end: bytes | None = None
) -> AsyncGenerator[Row]:
    """Yield a backup's rows with ``start <= key < end`` in key order. Raises: DamagedFile."""
    async for batch in read_row_batches(repository, manifest, start, end):
        for row in batch:
            yield row


def read_row_batches(
    repository: Repository, manifest: Manifest, start: bytes = b"", end: bytes | None = None
) -> AsyncGenerator[list[Row]]:
    """Yield the rows of ``read_rows`` in lists that are not empty, which is faster."""
    return merge_runs(repository, manifest.runs, start, end)


async def merge_runs(
    repository: Repository, runs: Sequence[Run], start: bytes = b"", end: bytes | None = None
) -> AsyncGenerator[list[Row]]:
    """Yield the rows that result from applying ``runs`` in order. Raises: DamagedFile."""
    cursors = [_Cursor(repository, run, start, end) for run in runs]
    while cursors := [cursor for cursor in cursors if await cursor.fill()]:
        # Every run is in memory up to this key.
        last_key = min(cursor.changes[-1][0] for cursor in cursors)
        merged: dict[bytes, bytes | None] = {}
        for cursor in cursors:
            merged.update(cursor.take_through(last_key))
        if rows := sorted((key, value) for key, value in merged.items() if value is not None):
            yield rows


class _Cursor:
    """The unread changes of one run within a key range."""

    def __init__(self, repository: Repository, run: Run, start: bytes, end: bytes | None) -> None:
        self._repository = repository
        self._start = start
        self._end = end
        self._segments = (
            segment
            for segment in run
            if segment.last_key >= start and (end is None or segment.first_key < end)
        )
        self.changes: list[Change] = []

    async def fill(self) -> bool:
        """Load segments until ``changes`` is not empty. Return False at the end of the run."""
        start = self._start
        end = self._end
        while not self.changes and (segment := next(self._segments, None)):
            changes = await read_segment(self._repository, segment)
            self.changes = [
                (key, value)
                for key, value in changes
                if start <= key and (end is None or key < end)
            ]
        return bool(self.changes)

    def take_through(self, last_key: bytes) -> list[Change]:
        count = bisect_right(self.changes, last_key, key=_KEY)
        taken = self.changes[:count]
        self.changes = self.changes[count:]
        return taken


async def read_segment(repository: Repository, segment: Segment) -> list[Change]:
    """Return the changes in one segment. Raises: DamagedFile."""
    data = await repository.read(segment.name)
    try:
        return [(key, value) for key, value in unpack(zlib.decompress(data))]
    except (zlib.error, PackingError, TypeError, ValueError) as error:
        raise DamagedFile(segment.name, "is invalid") from error


def runs_to_extend(runs: Sequence[Run]) -> tuple[Run, ...]:
    """Choose the leading runs of the previous backup to which the next backup adds a delta.

    The new delta absorbs the runs that are left out. The result is empty, which starts a new base,
    once the deltas are as large as the base.
    """
    sizes = [sum(segment.size_bytes for segment in run) for run in runs]
    if not runs or sum(sizes[1:]) >= sizes[0]:
        return ()
    if len(runs) < RUNS_MAX:
        return tuple(runs)
    # At the limit, merge from the oldest delta that is no larger than all newer deltas together.
    outgrown = (at for at in range(1, len(runs)) if sum(sizes[at + 1 :]) >= sizes[at])
    return tuple(runs[: next(outgrown, RUNS_MAX - 1)])


class RunWriter:
    """Writes one run from changes that arrive in key order."""

    def __init__(self, repository: Repository, uploads: Uploads) -> None:
        self._repository = repository
        self._uploads = uploads
        self._changes: list[Change] = []
        self._size_bytes = 0
        self._segments: list[Segment] = []

    async def add(self, changes: Sequence[Change]) -> None:
        for change in changes:
            self._changes.append(change)
            self._size_bytes += len(change[0]) + len(change[1] or b"")
            if self._size_bytes >= _SEGMENT_BYTES:
                await self._flush()

    async def finish(self) -> Run:
        """Return the run, once all of it is durable."""
        if self._changes:
            await self._flush()
        await self._uploads.drain()
        return tuple(self._segments)

    async def _flush(self) -> None:
        changes = self._changes
        self._changes = []
        self._size_bytes = 0
        data = await asyncio.to_thread(zlib.compress, pack(changes), 1)
        name = random_name(ROWS)
        size_bytes = len(data) + self._repository.sealing.overhead_bytes
        self._segments.append(
            Segment(
                name=name, first_key=changes[0][0], last_key=changes[-1][0], size_bytes=size_bytes
            )
        )
        await self._uploads.start(lambda: self._write(name, data))

    async def _write(self, name: str, data: bytes) -> None:
        await self._repository.write(name, data)
        failpoints.hit("backup.rows.written")
