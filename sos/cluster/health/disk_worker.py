"""The threads in which a core writes its journal and its catalog.

Any disk call may turn out to be slow, so each runs in a thread and the event loop waits for it only
briefly. On a busy node, however, the thread switches would cost a quarter of the throughput of
small writes. While a fast disk completes many calls a second, the loop therefore makes the calls
itself. A stall at that time can cause one election.
"""

import asyncio
import threading
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from math import inf
from queue import SimpleQueue
from typing import Final

from sos.base.disk_health import LONG_CALL_REMEMBERED_S, LONG_CALL_S
from sos.base.timing.clock import Clock
from sos.link.disk_waits import DiskWaits
from sos.raft.steps import RunningStep, Step

_BRIEF_WAIT_S: Final = 0.02  # A fifth of a heartbeat's period.
_BUSY_CALLS: Final = 50
_BUSY_WINDOW_S: Final = 1.0


class _Call:
    """A ``RunningStep``. It is lighter than a ``Future``, and every write makes several."""

    __slots__ = ("_error", "_has_ended", "_result", "_running", "_step", "needs_wake")

    def __init__(self, step: Step) -> None:
        self._step = step
        self._result: object = None
        self._error: BaseException | None = None
        self._has_ended = False
        self._running = threading.Lock()
        self._running.acquire()
        self.needs_wake = False

    def run(self, measure: Callable[[Step], object]) -> None:
        try:
            self._result = measure(self._step)
        except BaseException as error:  # noqa: BLE001 - the loop raises it
            self._error = error
        self._has_ended = True
        self._running.release()

    def wait(self, timeout_s: float = -1) -> bool:
        return self._has_ended or self._running.acquire(timeout=timeout_s)

    def done(self) -> bool:
        return self._has_ended

    def result(self) -> object:
        self.wait()
        if self._error is not None:
            raise self._error
        return self._result


class DiskWorker:
    """A ``Worker`` of Raft. Its thread starts at the first use, and never delays an exit."""

    def __init__(
        self,
        name: str,
        clock: Clock,
        waits: DiskWaits,
        *,
        is_slow: Callable[[], bool],
        wake: Callable[[], None],
    ) -> None:
        """Call this on the event loop, which then runs ``wake`` after each call that takes long."""
        self._clock = clock
        self._waits = waits
        self._is_slow = is_slow
        self._wake = wake
        self._loop = asyncio.get_running_loop()
        self._queue: SimpleQueue[_Call] = SimpleQueue()
        self._thread = threading.Thread(target=self._serve, name=f"sos-{name}", daemon=True)
        self._long_call_at_s = -inf
        self._ended_at_s = deque([-inf], maxlen=_BUSY_CALLS)  # The end times of the latest calls.

    def is_needed(self) -> bool:
        is_busy = self._clock.monotonic() - self._ended_at_s[0] < _BUSY_WINDOW_S
        # The waits include the other threads' calls to this disk.
        return not is_busy or self.is_disk_slow() or self._waits.finished_s() >= LONG_CALL_S

    def is_disk_slow(self) -> bool:
        return (
            self._is_slow()
            or self._clock.monotonic() - self._long_call_at_s < LONG_CALL_REMEMBERED_S
        )

    def submit(self, step: Step) -> RunningStep:
        if self._thread.ident is None:
            self._thread.start()
        call = _Call(step)
        self._queue.put(call)
        # If the call ends before the flag is set, the caller finds it done.
        call.needs_wake = self.is_disk_slow() or not call.wait(_BRIEF_WAIT_S)
        return call

    def run_here(self, step: Step) -> object:
        result, took_s = self._waits.measure(step)
        now_s = self._clock.monotonic()
        if took_s >= LONG_CALL_S:
            self._long_call_at_s = now_s
        self._ended_at_s.append(now_s)
        return result

    def _serve(self) -> None:
        while True:
            self._run(self._queue.get())

    def _run(self, call: _Call) -> None:
        call.run(self.run_here)
        if call.needs_wake:
            with suppress(RuntimeError):  # The loop has closed.
                self._loop.call_soon_threadsafe(self._wake)
