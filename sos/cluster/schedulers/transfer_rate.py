"""Measures the recent throughput of a long transfer. Pure."""

from collections import deque
from typing import Final

# The averaging window. A window is needed because client load changes the rate, and because a
# resumed transfer reports its earlier bytes in one step.
_SPAN_S: Final = 30.0


class RecentRate:
    """The rate of a byte counter that starts at 0. Times are monotonic seconds."""

    def __init__(self, now: float) -> None:
        # Samples of (time, bytes done). The first is the last sample before the window.
        self._marks: deque[tuple[float, int]] = deque([(now, 0)])

    def note(self, bytes_done: int, now: float) -> None:
        self._marks.append((now, bytes_done))
        while now - self._marks[1][0] >= _SPAN_S:
            self._marks.popleft()

    def bytes_s(self, now: float) -> float:
        """Return the recent rate, which decays while no progress is recorded."""
        since, before = self._marks[0]
        _, done = self._marks[-1]
        return max(done - before, 0) / max(now - since, 0.001)
