"""Fills the usage records once a second, and saves them without ever waking a disk.

Idle time is recorded in memory only. It reaches the file with the next activity or a clean stop.
"""

import asyncio
import threading
from collections.abc import Awaitable, Callable, Sequence
from concurrent.futures import Future
from contextlib import suppress
from functools import partial
from math import inf
from typing import Final

from msgspec import Struct

from sos.base.errors import is_shortage
from sos.base.reporting.telemetry import log
from sos.base.reporting.traffic import Traffic
from sos.base.timing.clock import Clock
from sos.cluster.usage.file import UsageFile
from sos.cluster.usage.layout import MINUTE_S
from sos.cluster.usage.records import UsageRecords
from sos.cluster.usage.steps import Space, Step

RECORD_S: Final = 1.0
_LATE_S: Final = 2  # A minute's first record may cover this much of the previous minute.
_SPACE_S: Final = 5.0
_SAVE_S: Final = 10.0
_SAMPLE_WAIT_S: Final = 2.0  # Later figures are left to the next save.
_LOAD_S_MAX: Final = 60.0
_STOP_S_MAX: Final = 2.0  # A disk that hangs must not block a stop.
Sampler = Callable[[int], Awaitable[None]]


class Sources(Struct, frozen=True, kw_only=True):
    """What the recorder reads. No call may block the event loop."""

    take_traffic: Callable[[], Traffic]  # Of this node, since the last call.
    space: Callable[[], Space | None]
    running_peers: Callable[[], int]  # How many other members are known to be running.
    applied_index: Callable[[], int]
    is_disk_full: Callable[[], bool]
    # Each receives the time, and writes its own figures into the records. They run in the
    # background, once a minute and before a save.
    samplers: Sequence[Sampler] = ()
    stop_samplers: Sequence[Sampler] = ()  # These run at a stop, when no peer is reachable.


class UsageRecorder:
    """Runs on the event loop, and leaves every call of the file to a thread."""

    def __init__(
        self,
        records: UsageRecords,
        file: UsageFile | None,
        sources: Sources,
        *,
        clock: Clock,
        may_disk_sleep: bool,
    ) -> None:
        """Without a ``file``, the records are kept in memory only."""
        self._records = records
        self._file = file
        self._sources = sources
        self._clock = clock
        self._may_disk_sleep = may_disk_sleep
        self._file_work: asyncio.Task[None] | None = None
        self._sampling: asyncio.Task[None] | None = None
        self._last_problem = ""
        self._space: Space | None = None
        self._recorded_at_ms = round(clock.monotonic() * 1000)
        self._space_at_s = -inf
        self._sampled_minute: int | None = None
        self._saved_at_s = -inf
        self._saved_index: int | None = None
        self._has_unsaved_requests = False

    def start(self) -> None:
        """Begin to load the file. Traffic accumulates in its source meanwhile."""
        if self._file is None:
            self._records.load([])
        else:
            self._file_work = asyncio.create_task(self._load(self._file))

    def record(self) -> None:
        """Record the time since the last call, and start a save if one is due."""
        if not self._records.is_loaded:
            return
        if self._space is None or self._clock.monotonic() - self._space_at_s >= _SPACE_S:
            self._space = self._sources.space()
            self._space_at_s = self._clock.monotonic()
        now_s = self._add_step()
        is_save_due = self._is_save_due()
        if is_save_due or now_s // MINUTE_S != self._sampled_minute:
            self._start_sampling(now_s)
        if is_save_due:
            self._start_save()

    async def close(self) -> None:
        """Record and save the rest. Call this after the gateways have sent their last traffic."""
        if self._file_work is None and not self._records.is_loaded:
            return  # The node stops before it has served.
        if self._sampling is not None:
            self._sampling.cancel()
        with suppress(TimeoutError):
            async with asyncio.timeout(_STOP_S_MAX):
                await self._finish_file_work()
                now_s = self._add_step()
                self._sampling = asyncio.create_task(
                    self._sample(self._sources.stop_samplers, now_s)
                )
                self._start_save()
                await self._finish_file_work()

    def _add_step(self) -> int:
        """Add the traffic and the running time to the current steps, and return the time."""
        monotonic_ms = round(self._clock.monotonic() * 1000)
        traffic = self._sources.take_traffic()
        now_s = self._records.now_s()
        # After a pause of the process, only the part within the current minute counts.
        since_ms = max(self._recorded_at_ms, monotonic_ms - (now_s % MINUTE_S + _LATE_S) * 1000)
        peers_s = self._sources.running_peers() * (monotonic_ms // 1000 - since_ms // 1000)
        self._records.add(now_s, Step(monotonic_ms - since_ms, traffic, self._space, peers_s))
        self._recorded_at_ms = monotonic_ms
        self._has_unsaved_requests |= traffic.requests > 0
        return now_s

    def _start_sampling(self, now_s: int) -> None:
        if self._sampling is None or self._sampling.done():
            self._sampled_minute = now_s // MINUTE_S
            self._sampling = asyncio.create_task(self._sample(self._sources.samplers, now_s))

    async def _sample(self, samplers: Sequence[Sampler], now_s: int) -> None:
        for sample in samplers:
            try:
                await sample(now_s)
            except Exception as error:  # noqa: BLE001 - a worker: no failure may stop the core
                log.warning("core.usage.unsampled", why=repr(error))

    def _is_save_due(self) -> bool:
        """Whether the node has been active since the last save.

        A new log entry means that the disk is awake. Requests do not, as a cache may serve them.
        """
        is_working = self._file_work is not None and not self._file_work.done()
        if self._file is None or is_working or self._clock.monotonic() - self._saved_at_s < _SAVE_S:
            return False
        has_written = self._sources.applied_index() != self._saved_index
        has_served = self._has_unsaved_requests and not self._may_disk_sleep
        return (has_written or has_served) and not self._sources.is_disk_full()

    def _start_save(self) -> None:
        self._saved_at_s = self._clock.monotonic()
        self._saved_index = self._sources.applied_index()
        self._has_unsaved_requests = False
        if self._file is not None:
            self._file_work = asyncio.create_task(self._save(self._file))

    async def _finish_file_work(self) -> None:
        if self._file_work is not None:
            await self._file_work

    async def _load(self, file: UsageFile) -> None:
        """Load the records. A file that cannot be read is left alone until the next start."""
        while not self._records.is_loaded:
            try:
                async with asyncio.timeout(_LOAD_S_MAX):
                    self._records.load(await _in_thread(file.read))
            except Exception as error:  # noqa: BLE001 - a worker: no failure may stop the core
                self._report(file, error)
                if is_shortage(error):
                    await asyncio.sleep(_SAVE_S)
                else:
                    self._file = None
                    self._records.load([])

    async def _save(self, file: UsageFile) -> None:
        if self._sampling is not None:
            await asyncio.wait([self._sampling], timeout=_SAMPLE_WAIT_S)
        changes = self._records.take_changes()
        try:
            await _in_thread(partial(file.write, changes))
        except Exception as error:  # noqa: BLE001 - a worker: no failure may stop the core
            self._records.put_back(changes)
            self._report(file, error)
        else:
            self._last_problem = ""

    def _report(self, file: UsageFile, error: Exception) -> None:
        problem = str(error) or repr(error)
        if problem != self._last_problem:
            log.warning("core.usage.unsaved", path=file.path, why=problem)
        self._last_problem = problem


async def _in_thread[Result](call: Callable[[], Result]) -> Result:
    """Run ``call`` in a thread of its own, which blocks neither other work nor the exit."""
    result: Future[Result] = Future()
    result.set_running_or_notify_cancel()

    def run() -> None:
        try:
            result.set_result(call())
        except Exception as error:  # noqa: BLE001 - the caller raises it
            result.set_exception(error)

    threading.Thread(target=run, name="sos-usage", daemon=True).start()
    return await asyncio.wrap_future(result)
