"""The core's watchdogs, for gateways that stay stopped or hang and for a replaced data directory.

LMDB does not reuse a page that a reader may still see. So a stopped process (SIGSTOP, a debugger, a
blocked terminal) with an open view makes the catalog grow with every write, until the disk is full.
Without an open view, it still blocks the node's jobs and everything that the core sends to it. The
same is true of a gateway whose event loop sleeps forever, for example on a thread that died while
starting.

A gateway that is using the CPU may only be overloaded, so it gets ten times as long. A gateway that
is waiting for the disk is never killed.
"""

import asyncio
from collections.abc import Callable, Set
from typing import Final

from sos.base.errors import EXIT_DISK, FatalStop
from sos.base.reporting.telemetry import log
from sos.base.timing.ticks import until_tick_s
from sos.host.filesystem.path_events import PathEvents
from sos.host.process.running import child_state
from sos.host.process.signals import kill
from sos.host.storage.disk import DirectoryMark

_STOPPED: Final = "T"
_ASLEEP: Final = "S"
_RUNNING: Final = "R"
# A running gateway gets this multiple of the usual limit. That allows minutes for one loop
# iteration, by which time all its clients have timed out.
_RUNNING_LIMIT_FACTOR: Final = 10


class GatewayWatchdog:
    """Counts, once a second, how long each gateway has been stopped or silent."""

    def __init__(self, parent: int, checks_max: int) -> None:
        """Watch the children of the supervisor, whose pid is ``parent``.

        No other process is killed, because a pid in LMDB's reader table may have been reused.

        ``checks_max`` is the limit in consecutive checks. It is not a duration, because a node that
        was suspended as a whole may resume minutes later, with its core first.
        """
        self._parent = parent
        self._checks_max = checks_max
        self._stopped_checks: dict[int, int] = {}
        self._silent_checks: dict[int, int] = {}

    def look(self, reading: Set[int], silent: Set[int] = frozenset()) -> None:
        """Check the processes that hold a view (``reading``) or sent no heartbeat (``silent``)."""
        states = {pid: child_state(pid, self._parent) for pid in reading | silent}
        self._stopped_checks = {
            pid: self._stopped_checks.get(pid, 0) + 1
            for pid, state in states.items()
            if state == _STOPPED or (state == _ASLEEP and pid in silent)
        }
        # A spinning process also appears asleep whenever another of its threads holds the GIL.
        self._silent_checks = {
            pid: self._silent_checks.get(pid, 0) + 1
            for pid in silent
            if states[pid] in (_RUNNING, _ASLEEP)
        }
        for pid, state in states.items():
            stopped = self._stopped_checks.get(pid, 0)
            silence = self._silent_checks.get(pid, 0)
            if stopped >= self._checks_max or silence >= _RUNNING_LIMIT_FACTOR * self._checks_max:
                seconds = max(stopped, silence)
                log.error("core.stopped_reader.killed", pid=pid, state=state, seconds=seconds)
                kill(pid)


def watch_directory(path: str, stop: Callable[[FatalStop], None]) -> None:
    """Stop the core if its data directory is ever replaced, for example by a late mount.

    The node keeps writing to the directory that it opened (``sos.host.filesystem.anchor``), so the
    next start would not find those writes.
    """
    loop = asyncio.get_running_loop()
    directory = DirectoryMark(path)
    events = PathEvents(path)

    def check() -> None:
        events.clear()
        if directory.is_replaced():
            why = (
                f"{path} is another directory than at the start, as after a mount or an unmount: "
                "mount the right disk and start the node again; the data that it has written so "
                "far is in the previous directory"
            )
            stop(FatalStop(why, exit_code=EXIT_DISK))

    def poll() -> None:
        loop.call_later(until_tick_s(events.poll_s), poll)
        check()

    events.subscribe(check)
    poll()
