"""How fast a long copy goes. Pure."""

from __future__ import annotations

from collections import deque
from typing import Final

# The rate is that of so long: clients change the pace, and what a killed copy left is counted in one step.
_SPAN_S: Final = 30.0


class RecentRate:
    """Of a count of bytes that begins at 0; times are monotonic seconds."""

    def __init__(self, now: float) -> None:
        # When how many bytes were done; the first is the last one before ``_SPAN_S`` began.
        self._marks: deque[tuple[float, int]] = deque([(now, 0)])

    def note(self, bytes_done: int, now: float) -> None:
        self._marks.append((now, bytes_done))
        while now - self._marks[1][0] >= _SPAN_S:
            self._marks.popleft()

    def bytes_s(self, now: float) -> float:
        """Falls while nothing is noted."""
        (since, before), (_, done) = self._marks[0], self._marks[-1]
        return max(done - before, 0) / max(now - since, 0.001)
