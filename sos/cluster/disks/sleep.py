"""Decides when to read from a device that ``--let-disks-sleep`` allows to spin down."""

from math import inf
from typing import Final

from sos.base.limits import SCRUB_PERIOD_S

# The interval while the device has requests. A check is a request too, so without this pause the
# checks of a disk would trigger each other.
_BUSY_CHECK_S: Final = 600.0
# The interval while the device is idle. The daily scrub normally wakes the disk earlier.
_IDLE_CHECK_S: Final = SCRUB_PERIOD_S + 3600.0


class SleepSchedule:
    """Schedules a check at start-up, while the device is awake anyway, and at least daily."""

    def __init__(self) -> None:
        self.checked_at_ms: int | None = None  # The wall time of the last successful check.
        self._checked_at = -inf
        self._request_count: int | None = None

    def is_due(self, now: float, request_count: int | None) -> bool:
        """Return whether to check the device now. Call this every few seconds.

        ``request_count`` is the device's counter of requests, or None if it has none.
        """
        is_changed = request_count != self._request_count
        self._request_count = request_count
        if is_changed and request_count is None:  # The device was unplugged.
            return True
        return now - self._checked_at >= (_BUSY_CHECK_S if is_changed else _IDLE_CHECK_S)

    def note_check(self, now: float, wall_ms: int) -> None:
        self._checked_at = now
        self.checked_at_ms = wall_ms
