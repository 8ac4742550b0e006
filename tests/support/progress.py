"""Progress output for long runs: one line per minute on standard error."""

import sys
import time
from collections.abc import Callable
from typing import Final

_EVERY_S: Final = 60.0


class Progress:
    """Prints progress with the time elapsed since its construction."""

    def __init__(self) -> None:
        self._started_s = self._printed_s = time.monotonic()

    def report(self, so_far: Callable[[], str]) -> None:
        """Print ``so_far()`` if the last line is at least a minute old. Frequent calls are
        cheap.
        """
        now = time.monotonic()
        if now - self._printed_s >= _EVERY_S:
            self._printed_s = now
            sys.stderr.write(f"{(now - self._started_s) / 60:.0f} min: {so_far()}\n")
