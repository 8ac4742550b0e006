"""Detects a MinIO that runs on the drives, also in another container or on another host.

MinIO takes no lock, keeps no file open and reads with ``O_NOATIME``. These signs remain:

- An idle MinIO writes to each drive every 15 seconds, but it skips that write while it serves.
- Its scanner writes once in each cycle, also while MinIO serves.
- Before it uses a drive, MinIO reads ``format.json`` again if the time of that file has changed.
- Recent releases write a file when they shut down cleanly.
"""

import math
import os
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from typing import Final

from sos.base.errors import StartRefused
from sos.base.text.durations import approximate_duration, parse_duration_s
from sos.base.timing.clock import SystemClock
from sos.config.minio_settings import MinioSettings, Target
from sos.host.filesystem import lookup
from sos.host.filesystem.path_events import file_openings
from sos.minio.volume.model import SYSTEM_BUCKET
from sos.tools.movers.conversion.request import Request, say
from sos.tools.movers.conversion.source import effective_settings
from sos.tools.movers.conversion.state import last_activity_ns
from sos.tools.movers.importer.sources.local_store import refuse_running_minio

_RUNNING: Final = "MinIO is running on this volume: stop it, and try again"
_STOP_FILE: Final = "buckets/.heal/mrf/list.bin"
_IDLE_S_MAX: Final = 17.0  # Within this time, MinIO either writes to a drive or serves from it.
_CYCLE_S: Final = 60.0
_SLOWEST_CYCLE_S: Final = 1800.0  # Assumed, not measured.
_SCAN_S_MAX: Final = 60.0  # A long scan first writes after about 30 seconds.
# The longest time without a write, at any speed of the scanner.
_SILENT_S_MAX: Final = 1.5 * _SLOWEST_CYCLE_S
_SHIFT_NS: Final = 2 * 10**9  # Some file systems count time in steps of this length.
_POLL_S: Final = 0.25


class MinioWatch:
    """Raises StartRefused if MinIO runs on the drives."""

    def __init__(self, request: Request) -> None:
        refuse_running_minio([*map(Path, request.sources)])
        self._request = request
        self.activity_ns = tuple(map(last_activity_ns, request.sources))
        self._has_stopped = max(map(_stop_ns, request.sources)) > max(self.activity_ns)

    def check(self) -> None:
        """Raise StartRefused if MinIO has written since this watch was created."""
        if tuple(map(last_activity_ns, self._request.sources)) != self.activity_ns:
            raise StartRefused(_RUNNING)

    def doubt_s(self) -> float:
        """Return how much longer a running MinIO could go without a write. It can be negative."""
        return self._doubt_s(_scanner_cycle_s(effective_settings(self._request)) + _SCAN_S_MAX)

    def _doubt_s(self, gap_s: float) -> float:
        """``gap_s`` is the longest time between two writes of a MinIO that serves requests."""
        silent_s = max(SystemClock().wall_ms() / 1000 - max(self.activity_ns) / 1e9, 0)
        return (_IDLE_S_MAX if self._has_stopped else gap_s) - silent_s

    def wait_briefly(self) -> None:
        """Check for a running MinIO at the end of a conversion, for at most ``_IDLE_S_MAX``.

        The wait is short because clients are waiting for the store. If reads cannot be watched,
        this detects only an idle MinIO. That is safe: a conversion deletes nothing, and a later
        start finds the writes of a MinIO that was missed here.
        """
        self._watch_reads(self.doubt_s(), otherwise_s=self._doubt_s(_IDLE_S_MAX))

    def wait_for_silence(self) -> None:
        """Wait for one scanner cycle without a write, from any host. This changes no file."""
        self._wait(self.doubt_s(), self.check)

    def rule_out_reads(self) -> None:
        """Before a deletion, also detect a MinIO whose scanner is slower than its known settings.

        A variable can slow the scanner down, and this process may lack that variable.
        """
        doubt_s = self._doubt_s(_SILENT_S_MAX)
        self._watch_reads(doubt_s, otherwise_s=doubt_s)

    def _watch_reads(self, doubt_s: float, *, otherwise_s: float) -> None:
        """Rule out a running MinIO, which could go ``doubt_s`` longer without a write.

        Instead of waiting that long, this changes the time of ``format.json`` and watches whether
        MinIO reads the file. If reads cannot be watched, it waits ``otherwise_s`` for a write.
        """
        if doubt_s <= _IDLE_S_MAX:  # A watch would save no time.
            self._wait(doubt_s, self.check)
            return
        paths = [Path(drive, SYSTEM_BUCKET, "format.json") for drive in self._request.sources]
        with ExitStack() as stack:
            try:
                was_read = stack.enter_context(_provoked_reads([*filter(lookup.exists, paths)]))
            except OSError as error:
                say(f"cannot watch MinIO's reads ({error}), so only a write can reveal it")
                self._wait(otherwise_s, self.check)
            else:
                self._wait(_IDLE_S_MAX, lambda: _refuse_if(was_read()))
        self.check()

    def _wait(self, wait_s: float, check: Callable[[], None]) -> None:
        if wait_s > 0:
            say(f"waiting {approximate_duration(wait_s)} to make sure that MinIO has stopped")
            end = time.monotonic() + wait_s
            with self._request.progress() as meter:
                meter.begin(
                    "watching MinIO's drives", total_count=math.ceil(wait_s), unit="seconds"
                )
                while (left_s := end - time.monotonic()) > 0:
                    check()
                    meter.advance(count=int(wait_s - left_s) - meter.done_count)
                    time.sleep(min(left_s, _POLL_S))
        check()


def conversion_wait_s(request: Request) -> float:
    """Return the longest that ``wait_briefly`` takes. A running MinIO counts as just stopped."""
    try:
        return min(max(MinioWatch(request).doubt_s(), 0), _IDLE_S_MAX)
    except StartRefused:
        return _IDLE_S_MAX


def may_be_running(request: Request) -> bool:
    return conversion_wait_s(request) > 0


def _refuse_if(is_running: bool) -> None:
    if is_running:
        raise StartRefused(_RUNNING)


def _stop_ns(drive: str) -> int:
    """Return when MinIO last shut down cleanly, or 0. MinIO records that on only one drive."""
    with suppress(OSError):
        return Path(drive, SYSTEM_BUCKET, _STOP_FILE).stat().st_mtime_ns
    return 0


def _scanner_cycle_s(settings: MinioSettings) -> float:
    scanner = Target("scanner")
    cycles_s = [_SLOWEST_CYCLE_S if settings.value(scanner, "speed") == "slowest" else _CYCLE_S]
    with suppress(ValueError):
        cycles_s.append(parse_duration_s(settings.value(scanner, "cycle")))
    return max(cycles_s)


@contextmanager
def _provoked_reads(paths: Sequence[Path]) -> Iterator[Callable[[], bool]]:
    """Yield a function that says whether a program has opened one of the files. Raises: OSError.

    During the block, each file has a changed modification time, which makes a running MinIO read
    it. The time moves backwards. If this process is killed, the changed time stays, and a later
    time would look like new activity of MinIO.
    """
    with ExitStack() as stack:
        was_opened = stack.enter_context(file_openings(paths))
        for path in paths:
            status = path.stat()
            os.utime(path, ns=(status.st_atime_ns, status.st_mtime_ns - _SHIFT_NS))
            stack.callback(os.utime, path, ns=(status.st_atime_ns, status.st_mtime_ns))
        yield was_opened
