"""The threads in which a core writes its journal and its catalog while its disk is slow."""

from __future__ import annotations

import asyncio
import threading
from collections.abc import Callable
from concurrent.futures import Future
from contextlib import suppress
from math import inf
from queue import SimpleQueue
from typing import Final

from sos.base.clock import Clock
from sos.link.disk_waits import DiskWaits
from sos.raft.steps import Step

# A disk counts as slow for a while after one call of this length, whatever its syncs usually take.
_STALL_S: Final = 0.2
_STALL_REMEMBERED_S: Final = 60.0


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
        """Call this on the event loop, which then runs ``wake`` after each call in the thread."""
        self._clock = clock
        self._waits = waits
        self._is_slow = is_slow
        self._wake = wake
        self._loop = asyncio.get_running_loop()
        self._queue: SimpleQueue[tuple[Step, Future[object]]] = SimpleQueue()
        self._thread = threading.Thread(target=self._serve, name=f"sos-{name}", daemon=True)
        self._stalled_at_s = -inf

    def is_needed(self) -> bool:
        return self._is_slow() or self._clock.monotonic() - self._stalled_at_s < _STALL_REMEMBERED_S

    def submit(self, step: Step) -> Future[object]:
        if self._thread.ident is None:
            self._thread.start()
        running: Future[object] = Future()
        self._queue.put((step, running))
        return running

    def run_here(self, step: Step) -> object:
        began_s = self._clock.monotonic()
        result = self._waits.measure(step)
        if (now_s := self._clock.monotonic()) - began_s >= _STALL_S:
            self._stalled_at_s = now_s
        return result

    def _serve(self) -> None:
        while True:
            self._run(*self._queue.get())
            with suppress(RuntimeError):  # The loop has closed.
                self._loop.call_soon_threadsafe(self._wake)

    def _run(self, step: Step, running: Future[object]) -> None:
        try:
            running.set_result(self.run_here(step))
        except BaseException as error:  # noqa: BLE001 - the loop raises it
            running.set_exception(error)
