"""Ends gateways that stay stopped, or hang (faults.md, scenario 93).

LMDB reuses no page that a reader may still look at. A process that is stopped (SIGSTOP, a debugger, a full terminal) and
holds a view would so make the catalog grow with every write until the disk is full; one that holds none would
hold up the jobs of its node, and all that the core sends it. So does one whose loop sleeps for good, as for a thread
that died at its start. Killed, it is replaced by the supervisor. One that computes may only be overloaded, and
has ten times as long. One that waits for a disk is left alone.
"""

from __future__ import annotations

import os
import signal
from collections.abc import Set
from typing import Final

from sos.base.telemetry import log

_STOPPED: Final = "T"
_ASLEEP: Final = "S"
_RUNNING: Final = "R"
# Times the usual wait. That is minutes for one turn of a loop: every client of it has given up.
_PATIENCE_WITH_RUNNING: Final = 10


class StoppedReaders:
    """Called once a second with the processes that hold a view, and the gateways that gave no sign."""

    def __init__(self, parent: int, looks_max: int) -> None:
        """``parent``: the node's supervisor. The reader table may hold a number that a stranger has by now.

        ``looks_max``: in a row. Not a time: a node that was stopped as a whole wakes up after minutes, and its core first.
        """
        self._parent = parent
        self._looks_max = looks_max
        self._looks: dict[int, int] = {}
        self._silences: dict[int, int] = {}

    def look(self, reading: Set[int], silent: Set[int] = frozenset()) -> None:
        """Count who is stopped, or silent, and kill whoever stays so."""
        states = {pid: self._state(pid) for pid in reading | silent}
        self._looks = {
            pid: self._looks.get(pid, 0) + 1
            for pid, state in states.items()
            if state == _STOPPED or (state == _ASLEEP and pid in silent)
        }
        # One that spins also sleeps, whenever another thread of it has the interpreter.
        self._silences = {
            pid: self._silences.get(pid, 0) + 1
            for pid in silent
            if states[pid] in (_RUNNING, _ASLEEP)
        }
        for pid, state in states.items():
            looks, silence = self._looks.get(pid, 0), self._silences.get(pid, 0)
            if looks >= self._looks_max or silence >= _PATIENCE_WITH_RUNNING * self._looks_max:
                seconds = max(looks, silence)
                log.error("core.stopped_reader.killed", pid=pid, state=state, seconds=seconds)
                os.kill(pid, signal.SIGKILL)

    def _state(self, pid: int) -> str | None:
        """As in proc(5); None of one that is gone, or not of this node."""
        try:
            with open(f"/proc/{pid}/stat") as file:
                state, parent = file.read().rpartition(")")[2].split()[:2]
        except OSError:
            return None
        return state if int(parent) == self._parent else None
