"""Commits the small blobs of concurrent writes to one disk in groups.

A blob starts at once on an idle disk. Blobs that arrive while a group is being written form the
next group, which shares one thread job, its writeback and its directory syncs.

A group syncs its files one after another. On a disk with slow syncs the groups are therefore small,
and several run in parallel.

If a sync fails, no blob of the group is acknowledged. If a group runs out of space or descriptors,
each of its blobs is tried alone.
"""

import asyncio
from collections import deque
from functools import partial
from typing import Final, NamedTuple

from sos.base.errors import DiskFull, Unavailable, forget_frames
from sos.base.limits import MIB
from sos.base.timing.clock import Clock
from sos.blob.store.batch import SmallBlob, store_group
from sos.blob.store.buffer_ledger import Hold, release_all
from sos.blob.store.writer import Spool

_BLOBS_MAX: Final = 16  # Each blob of a group holds a file descriptor.
_BYTES_MAX: Final = 2 * MIB
_SYNCS_S_MAX: Final = 0.004  # The time that the file syncs of one group should take.
_WAIT_S_MAX: Final = 0.05  # After this time, blobs stop waiting for a group that has stalled.
_SAMPLES: Final = 8

_Errors = list[BaseException | None]


class _Queued(NamedTuple):
    blob: SmallBlob
    hold: Hold
    arrived_at: float


class GroupCommit:
    """The queue of small blobs for one blob directory."""

    def __init__(self, spool: Spool, clock: Clock, *, threads: int) -> None:
        self._spool = spool
        self._clock = clock
        self._cpu = spool.threads.cpu
        self._threads = threads
        self._running = 0
        self._queue: dict[asyncio.Future[None], _Queued] = {}  # Oldest first.
        self._timer: asyncio.TimerHandle | None = None
        # The fastest sync of each recent group. Slower ones also include waits for the CPU.
        self._syncs_s: deque[float] = deque([0.0], maxlen=_SAMPLES)

    def commit(self, blob: SmallBlob) -> asyncio.Future[None]:
        """Return a future that completes once ``blob`` is durable.

        Cancelling it withdraws the blob, unless its group has started. The future's errors are
        DiskFull, FatalStop and Unavailable.
        """
        loop = asyncio.get_running_loop()
        result: asyncio.Future[None] = loop.create_future()
        result.add_done_callback(self._withdraw)
        self._queue[result] = _Queued(blob, blob.ledger.hold(blob.data), self._cpu.running.now_s())
        loop.call_soon(self._start_groups)  # Blobs from one socket read then share a group.
        return result

    @property
    def is_busy(self) -> bool:
        """Whether a blob is queued or being written."""
        return bool(self._queue or self._running)

    def is_behind(self, seconds: float) -> bool:
        """Return whether a blob has been queued for ``seconds``, although CPU is not short."""
        oldest = next(iter(self._queue.values()), None)
        if oldest is None:
            return False
        queued_s = 0.0 if self._cpu.is_short else self._cpu.running.now_s() - oldest.arrived_at
        return queued_s >= seconds

    def _withdraw(self, result: asyncio.Future[None]) -> None:
        if (queued := self._queue.pop(result, None)) is not None:
            queued.hold.release()

    def _start_groups(self, *, is_overdue: bool = False) -> None:
        while self._queue and self._running < self._threads:
            group, is_full = self._next_group()
            if self._running and not is_full and not is_overdue:
                self._timer = self._timer or asyncio.get_running_loop().call_later(
                    _WAIT_S_MAX, partial(self._start_groups, is_overdue=True)
                )
                return
            self._start(group)
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None

    def _next_group(self) -> tuple[list[asyncio.Future[None]], bool]:
        """Return the oldest blobs that fit in one group, and whether they fill it."""
        sync_s = max(min(self._syncs_s.copy()), _SYNCS_S_MAX / _BLOBS_MAX)
        count = min(max(_SYNCS_S_MAX // sync_s, len(self._queue) / self._threads), _BLOBS_MAX)
        group = []
        size_bytes = 0
        for result, queued in self._queue.items():
            group.append(result)
            size_bytes += len(queued.blob.data)
            if len(group) >= count or size_bytes >= _BYTES_MAX:
                return group, True
        return group, False

    def _start(self, group: list[asyncio.Future[None]]) -> None:
        taken = [self._queue.pop(result) for result in group]
        holds = [queued.hold for queued in taken]
        try:
            job = self._spool.threads.submit(self._store, [queued.blob for queued in taken])
        except (Unavailable, MemoryError) as error:
            release_all(holds)
            _resolve(group, [error] * len(group))
        else:
            self._running += 1
            job.add_done_callback(partial(self._finish, group, holds))

    def _finish(
        self, group: list[asyncio.Future[None]], holds: list[Hold], job: asyncio.Future[_Errors]
    ) -> None:
        release_all(holds)
        self._running -= 1
        error = Unavailable("the disk was closed") if job.cancelled() else job.exception()
        _resolve(group, job.result() if error is None else [error] * len(group))
        self._start_groups()

    def _store(self, blobs: list[SmallBlob]) -> _Errors:
        """In a thread, return each blob's error, or None if it is durable. Raises: FatalStop."""
        try:
            self._syncs_s.append(store_group(self._spool, blobs, self._clock))
        except (DiskFull, Unavailable) as error:
            forget_frames(error)
            if len(blobs) == 1:
                return [error]
        else:
            return [None] * len(blobs)
        # Space or descriptors may still suffice for some of the blobs.
        return [self._store([blob])[0] for blob in blobs]


def _resolve(group: list[asyncio.Future[None]], errors: _Errors) -> None:
    for result, error in zip(group, errors, strict=True):
        if result.cancelled():
            continue
        if error is None:
            result.set_result(None)
        else:
            result.set_exception(error)
