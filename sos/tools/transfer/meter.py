"""Counts the progress of a long transfer. The command line displays it."""

import re
import time
from collections import deque
from typing import Final

from sos.base.text.durations import approximate_duration
from sos.base.text.units import format_bytes, format_count

_RATE_WINDOW_S: Final = 20.0


class Meter:
    """The current phase of a transfer. One other thread may call ``describe``."""

    def __init__(self) -> None:
        self.begin("starting")

    def begin(
        self, phase: str, *, total_bytes: int = 0, total_count: int = 0, unit: str = "objects"
    ) -> None:
        """Start a phase. A total of 0 means that it is unknown."""
        self._samples = deque([(time.monotonic(), 0, 0)])
        self.done_bytes = self.done_count = 0
        self.total_bytes = total_bytes
        self.total_count = total_count
        noun = re.sub("ies$", "y", unit).removesuffix("s")
        self._phase = phase
        self._noun = noun

    def add_total(self, size_bytes: int = 0, count: int = 0) -> None:
        """Add work that was discovered after the phase began."""
        self.total_bytes += size_bytes
        self.total_count += count

    def advance(self, size_bytes: int = 0, count: int = 0) -> None:
        """Count finished work."""
        self.done_bytes += size_bytes
        self.done_count += count

    def describe(self) -> str:
        """Return the phase, the work done, the recent rate and the time left."""
        now = time.monotonic()
        samples = self._samples
        samples.append((now, self.done_bytes, self.done_count))
        while len(samples) > 2 and now - samples[1][0] > _RATE_WINDOW_S:
            samples.popleft()
        since, bytes_before, count_before = samples[0]
        window_s = max(now - since, 1e-3)
        bytes_s = max(self.done_bytes - bytes_before, 0) / window_s  # A retry lowers the count.
        count_s = (self.done_count - count_before) / window_s
        parts = []
        if self.done_count or self.total_count:
            done = f"{self.done_count:,} of " if self.total_count else ""
            parts.append(done + format_count(self.total_count or self.done_count, self._noun))
        if self.done_bytes or self.total_bytes:
            total = f" of {format_bytes(self.total_bytes)}" if self.total_bytes else ""
            parts += [f"{format_bytes(self.done_bytes)}{total}", f"{format_bytes(bytes_s)}/s"]
        if self.total_bytes > self.done_bytes and bytes_s > 0:
            left_s = (self.total_bytes - self.done_bytes) / bytes_s
            parts.append(f"{approximate_duration(left_s)} left")
        elif self.total_count > self.done_count and count_s > 0:
            left_s = (self.total_count - self.done_count) / count_s
            parts.append(f"{approximate_duration(left_s)} left")
        return f"{self._phase}: {', '.join(parts)}" if parts else self._phase
