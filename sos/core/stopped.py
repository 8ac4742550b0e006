"""Ends gateways that stay stopped (faults.md, scenario 93).

LMDB reuses no page that a reader may still look at. A process that is stopped (SIGSTOP, a debugger, a full terminal) and
holds a view would so make the catalog grow with every write until the disk is full; one that holds none would
hold up the jobs of its node, and all that the core sends it. Killed, it is replaced by the supervisor.
"""

from __future__ import annotations

import os
import signal
from collections.abc import Iterable
from typing import Final

from sos.telemetry import log

_STOPPED: Final = "T"


class StoppedReaders:
    """Called once a second with the processes that hold a view, or a link to the core."""

    def __init__(self, parent: int, looks_max: int) -> None:
        """``parent``: the node's supervisor. The reader table may hold a number that a stranger has by now.

        ``looks_max``: in a row. Not a time: a node that was stopped as a whole wakes up after minutes, and its core first.
        """
        self._parent = parent
        self._looks_max = looks_max
        self._looks: dict[int, int] = {}

    def look(self, reading: Iterable[int]) -> None:
        """Count who is stopped, and kill whoever stays so."""
        self._looks = {
            pid: self._looks.get(pid, 0) + 1 for pid in set(reading) if self._is_stopped(pid)
        }
        for pid, looks in self._looks.items():
            if looks >= self._looks_max:
                log.error("core.stopped_reader.killed", pid=pid, seconds=looks)
                os.kill(pid, signal.SIGKILL)

    def _is_stopped(self, pid: int) -> bool:
        try:
            with open(f"/proc/{pid}/stat") as file:
                state, parent = file.read().rpartition(")")[2].split()[:2]
        except OSError:
            return False
        return state == _STOPPED and int(parent) == self._parent
