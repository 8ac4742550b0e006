"""The clock that dates writes, and by which credentials expire."""

from collections.abc import Callable

from sos.base.timing.clock import Clock
from sos.catalog.schema.trusted_time import TOLERANCE_MS


class DatingClock:
    """Shows the store's trusted time while ``clock`` is behind it, and otherwise ``clock``.

    An object with too early a date would expire early, and so would its default retention.
    A key that has expired would work again.
    """

    def __init__(self, clock: Clock, trusted_offset_ms: Callable[[], int | None]) -> None:
        """``trusted_offset_ms`` returns the trusted time minus the monotonic clock, if known."""
        self._clock = clock
        self._trusted_offset_ms = trusted_offset_ms
        self.monotonic = clock.monotonic

    def wall_ms(self) -> int:
        wall_ms = self._clock.wall_ms()
        offset_ms = self._trusted_offset_ms()
        if offset_ms is None:
            return wall_ms
        trusted_ms = offset_ms + int(self._clock.monotonic() * 1000)
        is_behind = trusted_ms - wall_ms > TOLERANCE_MS and not self._clock.is_synchronized()
        return trusted_ms if is_behind else wall_ms

    def is_synchronized(self) -> bool:
        return self._clock.is_synchronized()

    def suspended_s(self) -> float:
        return self._clock.suspended_s()
