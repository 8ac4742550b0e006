"""The deadline of a shutdown, which is extended while a slow disk makes progress."""

from __future__ import annotations

from typing import Final

from sos.base.limits import DRAIN_S_MAX

STOP_POLL_S: Final = 0.25
_STOP_S_MAX: Final = 50.0


class StopDeadline:
    """Expires ``DRAIN_S_MAX`` after the signal or the last disk write, whichever is later.

    A closing core alternates between writes and syncs, so it writes nothing more on a hung disk.
    """

    def __init__(self, now: float) -> None:
        self._began_at = now
        self._wrote_at = now
        self._written_bytes: int | None = None

    def left_s(self, now: float, written_bytes: int) -> float:
        """Record the write counter, and return the time left. Call this every ``STOP_POLL_S``."""
        if self._written_bytes is not None and written_bytes > self._written_bytes:
            self._wrote_at = now
        self._written_bytes = written_bytes
        return min(self._wrote_at + DRAIN_S_MAX, self._began_at + _STOP_S_MAX) - now


def unclosed_message(name: str) -> str:
    return (
        f"sos: the core of {name} has not closed in time, and is killed: check its disk "
        "(see `dmesg`); the next start recovers as after a crash\n"
    )
