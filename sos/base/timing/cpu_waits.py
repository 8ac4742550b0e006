"""What a process knows about the time for which it has waited for a CPU."""

from __future__ import annotations

from typing import Final

FACTOR_MAX: Final = 10.0
_RECOVERY_S: Final = 8.0  # The time constant with which a shortage is forgotten.


class CpuWaits:
    """The waits of one process. It has none until something measures and reports them."""

    def __init__(self) -> None:
        self.factor = 1.0  # From 1 to FACTOR_MAX. It is 1 up to a waiting share of one half.
        self._waiting_share = 0.0

    def note(self, *, waited_s: float, elapsed_s: float) -> None:
        """Record how long the event loop waited. The factor rises at once and falls gradually."""
        share = min(waited_s / elapsed_s, FACTOR_MAX / (FACTOR_MAX + 1))
        weight = 1.0 if share > self._waiting_share else min(elapsed_s / _RECOVERY_S, 1.0)
        self._waiting_share += weight * (share - self._waiting_share)
        self.factor = max(self._waiting_share / (1 - self._waiting_share), 1.0)
