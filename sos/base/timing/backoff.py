"""Exponential back-off, for loops that sleep and for components that are polled. Pure."""

import math


class Backoff:
    """A pause that starts at ``first_s`` and doubles with each failure, up to ``max_s``.

    A loop sleeps for ``next_pause_s()``. A polled component calls ``fail`` and asks ``is_due``.
    """

    def __init__(self, first_s: float, max_s: float) -> None:
        self._first_s = first_s
        self._max_s = max_s
        self.reset()

    def reset(self) -> None:
        """Forget the failures, so that the next attempt is due at once."""
        self.failures = 0
        self.pause_s = 0.0  # The pause after the latest failure.
        self._failed_at = -math.inf

    def next_pause_s(self) -> float:
        """Count a failure, and return the pause that follows it."""
        self.failures += 1
        self.pause_s = min(max(2 * self.pause_s, self._first_s), self._max_s)
        return self.pause_s

    def fail(self, now: float) -> None:
        """Count a failure, and begin its pause at ``now``."""
        self.next_pause_s()
        self._failed_at = now

    def is_due(self, now: float, *, pause_s_max: float = math.inf) -> bool:
        """Return whether the pause has ended, or has lasted for ``pause_s_max``."""
        return now >= self._failed_at + min(self.pause_s, pause_s_max)
