"""Times the leases of GC holds on the leader. Pure."""

from __future__ import annotations

from collections.abc import Sequence

from sos.base.clock import Clock
from sos.catalog.schema.backups import GcHold


class HoldLeases:
    """Remembers when this leader first saw the latest renewal of each hold.

    Only the monotonic clock counts, and a new leader starts every lease again. A hold can
    therefore expire late, but never early.
    """

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._seen_at_s: dict[GcHold, float] = {}  # A renewal makes a different key.

    def reset(self) -> None:
        """Forget all times, because this node has gained or lost leadership."""
        self._seen_at_s = {}

    def expired(self, holds: Sequence[GcHold]) -> list[GcHold]:
        """Observe the current holds, and return those that were not renewed within their lease."""
        now_s = self._clock.monotonic()
        self._seen_at_s = {hold: self._seen_at_s.get(hold, now_s) for hold in holds}
        return [hold for hold in holds if now_s - self._seen_at_s[hold] >= hold.lease_s]
