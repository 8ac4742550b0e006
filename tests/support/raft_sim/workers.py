"""Simulated threads for Raft's disk calls (``sos.raft.steps``).

A call takes effect at one moment between its submission and its end, so the loop sees the disk both
before and after it. If the process dies before that moment, the call makes only its first changes.
Those are unsynced, and a power cut drops, reorders and tears them.
"""

from collections import deque
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from random import Random
from typing import Final
from unittest.mock import patch

from sos.link.disk_waits import DiskWaits
from sos.raft.steps import Step
from tests.support.faults.simdisk import SimDisk
from tests.support.raft_sim.world import SimClock, World

LOOP: Final = "loop"
_PAUSE_POLL_S: Final = 0.05
_QUICK_S: Final = 0.0002
_SEEK_S_MAX: Final = 0.02
_CHANGE_COUNTS: Final = (1, 1, 1, 2, 2, 3, 4, 5)  # Most calls sync after one or two writes.


class _Interrupted(BaseException):
    """Ends a call between two changes to the disk."""


class Call:
    """A ``RunningStep`` that a test advances. ``block`` runs if the loop waits for it."""

    def __init__(self, step: Step, block: Callable[[Call], None] = lambda call: None) -> None:
        self._step = step
        self._block = block
        self._result: object = None
        self._error: Exception | None = None
        self.has_run = False
        self.has_ended = False
        self.on_end: Callable[[], None] = lambda: None

    def run(self) -> None:
        """Take effect, without the loop knowing."""
        if self.has_run:
            return
        self.has_run = True
        try:
            self._result = self._step()
        except Exception as error:  # noqa: BLE001 - ``result`` raises it
            self._error = error

    def end(self) -> None:
        self.run()
        self.has_ended = True
        self.on_end()

    def interrupt(self, disk: SimDisk, change_count: int) -> None:
        """Make only the first ``change_count`` changes, because the process dies."""

        def count_change() -> None:
            nonlocal change_count
            change_count -= 1
            if change_count <= 0:
                raise _Interrupted

        with patch.object(disk, "on_change", count_change), suppress(_Interrupted):
            self.run()

    def done(self) -> bool:
        return self.has_ended

    def result(self) -> object:
        if not self.has_ended:
            self._block(self)
            self.end()
        if self._error is not None:
            raise self._error
        return self._result


class ManualWorker:
    """A ``Worker`` whose last ``call`` waits for the test."""

    def __init__(self) -> None:
        self.is_slow = True
        self.call = Call(lambda: None)
        self.call.end()

    def is_disk_slow(self) -> bool:
        return self.is_slow

    def submit(self, step: Step) -> Call:
        assert self.call.has_ended, "two calls run at a time"
        self.call = Call(step)
        if not self.is_slow:
            self.call.end()
        return self.call

    def is_needed(self) -> bool:
        return self.is_disk_slow()

    def run_here(self, step: Step) -> object:
        assert self.call.has_ended, "the loop overtakes the thread"
        return step()


class DiskThreads:
    """The workers of one machine's core, and the state of the disk that they share."""

    def __init__(
        self, world: World, clock: SimClock, name: str, sync_s: Callable[[], float]
    ) -> None:
        self.world = world
        self.clock = clock
        self.random = Random(f"{world.seed}/threads/{name}")
        self.fast_share = 0.2  # Of the time, in which the disk counts as fast.
        self.current = LOOP  # The thread that is running.
        self.workers: dict[str, TimedWorker] = {}
        # A whole node sets these three: the record of its calls, and the hooks of its device.
        self.waits: DiskWaits | None = None
        self.is_device_stalled: Callable[[], bool] = lambda: False
        self.block_loop: Callable[[], None] = lambda: None
        self._sync_s = sync_s
        self._hung_until_s = 0.0

    def worker(
        self, name: str, wake: Callable[[], None], enter: Callable[[Callable[[], None]], bool]
    ) -> TimedWorker:
        """``enter`` runs a function in the process, or returns False if that is paused."""
        self.workers[name] = TimedWorker(self, name, wake, enter)
        return self.workers[name]

    def hang(self, seconds: float) -> None:
        """Let no call of a worker and no sync of the loop end for ``seconds``."""
        self._hung_until_s = self.world.now + seconds

    @property
    def hang_left_s(self) -> float:
        return max(self._hung_until_s - self.world.now - self.clock.spent_s, 0.0)

    def must_wait(self) -> bool:
        return self.is_device_stalled() or self.hang_left_s > 0

    def draw_delay_s(self) -> float:
        if self.random.random() < 0.7:
            return self.random.uniform(0.0, _QUICK_S)
        return self.random.uniform(0.0, max(self._sync_s(), _SEEK_S_MAX))

    def die(self, disk: SimDisk) -> None:
        """End the threads with their process. LMDB makes an unfinished transaction vanish."""
        journal = self.workers.get("journal")
        self.workers = {}
        if journal is not None and not journal.call.has_run:
            self.world.count("call_interrupted")
            with patch.object(self.clock, "spent_s", 0.0):
                journal.call.interrupt(disk, self.random.choice(_CHANGE_COUNTS))


class TimedWorker(ManualWorker):
    """A ``Worker`` whose calls take random virtual time."""

    def __init__(
        self,
        threads: DiskThreads,
        name: str,
        wake: Callable[[], None],
        enter: Callable[[Callable[[], None]], bool],
    ) -> None:
        super().__init__()
        self._threads = threads
        self._world = threads.world
        self._name = name
        self._wake = wake
        self._enter = enter
        self._queue: deque[Call] = deque()
        self._switch_at_s = 0.0
        self._due_at_s = 0.0

    def is_disk_slow(self) -> bool:
        threads = self._threads
        if self._world.now >= self._switch_at_s:
            self._switch_at_s = self._world.now + threads.random.expovariate(2.0)
            was_slow = self.is_slow
            self.is_slow = threads.random.random() >= threads.fast_share
            self._world.count("speed_switched", self.is_slow != was_slow)
        return self.is_slow

    def submit(self, step: Step) -> Call:
        assert self.call.has_ended or self._name == "prefetch", "two writes run at a time"
        call = Call(partial(self._in_thread, step), self._block)
        is_free = self.call.has_ended and not self._threads.must_wait()
        if is_free and not self.is_disk_slow():
            call.end()
            return call
        self._queue.append(call)
        self._start_next()
        return call

    def is_needed(self) -> bool:
        return self.is_disk_slow() or self._threads.random.random() < 0.5

    def _start_next(self) -> None:
        if self.call.has_ended and self._queue:
            self.call = self._queue.popleft()
            if (waits := self._threads.waits) is not None:
                self.call.on_end = partial(waits.end_call, waits.begin_call())
            self._advance_in(self._threads.draw_delay_s())

    def _in_thread(self, step: Step) -> object:
        self._threads.current = self._name
        try:
            return step()
        finally:
            self._threads.current = LOOP

    def _block(self, call: Call) -> None:
        threads = self._threads
        self._world.count("loop_waited_for_call")
        threads.clock.spent_s += max(self._due_at_s - self._world.now, threads.hang_left_s)
        threads.block_loop()
        self._wake()

    def _advance_in(self, delay_s: float) -> None:
        self._due_at_s = self._world.now + delay_s
        self._world.at(delay_s, partial(self._on_due, self.call))

    def _on_due(self, call: Call) -> None:
        threads = self._threads
        if call.has_ended or threads.workers.get(self._name) is not self:
            return
        if threads.must_wait() or not self._enter(self._advance):
            self._advance_in(threads.random.uniform(0.0, _PAUSE_POLL_S))

    def _advance(self) -> None:
        if self.call.has_run:
            self.call.end()
            self._wake()
            self._start_next()
            return
        clock = self._threads.clock
        with clock.in_thread():
            self.call.run()
            self._advance_in(clock.spent_s + self._threads.draw_delay_s())
