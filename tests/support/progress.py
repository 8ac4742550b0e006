"""What a person sees of a long run while it lasts: a line a minute, on standard error."""

from __future__ import annotations

import sys
import time
from collections.abc import Callable
from typing import Final

_EVERY_S: Final = 60.0


class Progress:
    """Made when the work begins."""

    def __init__(self) -> None:
        self._started_s = self._told_s = time.monotonic()

    def tell(self, so_far: Callable[[], str]) -> None:
        """Print ``so_far()`` if the last line is a minute old. Call it as often as you like."""
        now = time.monotonic()
        if now - self._told_s >= _EVERY_S:
            self._told_s = now
            sys.stderr.write(f"{(now - self._started_s) / 60:.0f} min: {so_far()}\n")
