"""Measures from outside what a store and a command spend on an operation."""

import os
import time
from collections.abc import Callable, Mapping, Sequence
from copy import replace
from typing import Any, Final, NamedTuple

from benchmarks import usage
from benchmarks.filled_store import FilledStore
from sos.tools.checkers.bench.client import RequestFailed
from tests.support.faults.slow_disks import SlowVolume

Status = Mapping[str, Any]
_POLL_S_MIN: Final = 0.25
_POLL_SHARE: Final = 0.05  # Of the time waited so far, because each poll costs the store CPU time.
_MEMORY_S: Final = 3.0  # Reading the memory of all processes takes CPU time from them.
_WAIT_S: Final = 3600.0


class Counters(NamedTuple):
    time_s: float
    cpu_s: float
    read_bytes: int
    log_index: int
    disk_reads: int  # Only modelled disks count reads and busy time.
    disk_busy_s: float


class CostMeter:
    """Measures from ``begin`` to ``end``. The figures include idling and the polls of status."""

    def __init__(
        self,
        store: FilledStore,
        volumes: Sequence[SlowVolume],
        report: Callable[[str, Mapping[str, float]], None],
    ) -> None:
        self.report = report
        self._store = store
        self._volumes = volumes
        self._log_index = 0  # 0 until the store has shown its index.
        self.begin()

    def begin(self) -> None:
        self._peak_mib = 0.0
        self._memory_due_s = 0.0
        self._before = self.counters()

    def end(self, name: str, count: float, unit: str = "object") -> Counters:
        """Report the costs for each of ``count`` units, return their totals, and begin again."""
        if count <= 0:
            raise RequestFailed(f"{name} made no progress; raise --seconds or --scale")
        pairs = zip(self.counters(), self._before, strict=True)
        spent = Counters(*(now - before for now, before in pairs))
        values = {
            "s": spent.time_s,
            f"{unit}s": count,
            f"CPU µs per {unit}": 1e6 * spent.cpu_s / count,
            f"bytes read per {unit}": spent.read_bytes / count,
            "peak anonymous MiB": self._peak_mib,
        }
        if self._store.local.pids():  # The log of a restore's private store is not visible.
            values[f"log entries per 1,000 {unit}s"] = 1000 * spent.log_index / count
        if self._volumes:
            values[f"disk reads per 1,000 {unit}s"] = 1000 * spent.disk_reads / count
            values[f"disk time, µs per {unit}"] = 1e6 * spent.disk_busy_s / count
        self.report(name, values)
        self.begin()
        return spent

    def poll(self) -> Status:
        """Sample the memory, and return the status. It is empty while the store is not ready."""
        status = self._store.status()
        if status:
            if not self._log_index:
                self._before = replace(self._before, log_index=status["commit_index"])
            self._log_index = status["commit_index"]
        if time.monotonic() >= self._memory_due_s:
            self._memory_due_s = time.monotonic() + _MEMORY_S
            memory_mib = usage.proportional_anonymous_mib(self._store.pids())
            self._peak_mib = max(self._peak_mib, memory_mib)
        return status

    def wait(self, condition: Callable[[Status], object], what: str) -> Status:
        """Return the first status that meets ``condition``. Raises: RequestFailed, StartFailed."""
        began_s = time.monotonic()
        while not ((status := self.poll()) and condition(status)):
            self._store.local.restart_exited_nodes()
            waited_s = time.monotonic() - began_s
            if waited_s > _WAIT_S:
                raise RequestFailed(f"timed out while waiting until {what}")
            time.sleep(_POLL_S_MIN + _POLL_SHARE * waited_s)
        return status

    def counters(self) -> Counters:
        pids = self._store.pids()
        with_parent = [os.getpid(), *pids]  # A parent inherits the counts of an ended child.
        disks = [volume.usage() for volume in self._volumes]
        return Counters(
            time_s=time.monotonic(),
            cpu_s=usage.cpu_s(pids) + usage.reaped_cpu_s(with_parent),
            read_bytes=usage.read_bytes(with_parent),
            log_index=self._log_index,
            disk_reads=sum(disk["read_count"] for disk in disks),
            disk_busy_s=sum(disk["busy_s"] for disk in disks),
        )
