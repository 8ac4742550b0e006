"""Tells which blobs have reached the age for encoding, from the log index in their ids."""

from __future__ import annotations

from collections import deque
from typing import TYPE_CHECKING, Final

from sos.catalog.rules.placement import placement_policy

if TYPE_CHECKING:
    from sos.base.clock import Clock
    from sos.service.catalog_client import CatalogClient

_STEPS: Final = 16


class BlobAges:
    """Samples the applied index while this node leads."""

    def __init__(self, access: CatalogClient, clock: Clock) -> None:
        self._access = access
        self._clock = clock
        self._samples: deque[tuple[float, int]] = deque()

    async def settled_index(self) -> int:
        """Return a log index such that every upload that began before it is old enough."""
        now_s, samples = self._clock.monotonic(), self._samples
        age_s = self._access.peek(placement_policy).erasure_after_s
        if not samples or now_s - samples[-1][0] >= age_s / _STEPS:
            samples.append((now_s, self._access.peek(lambda view: view.applied_index)))
        while len(samples) > 1 and now_s - samples[1][0] >= age_s:
            samples.popleft()
        return samples[0][1] if now_s - samples[0][0] >= age_s else 0
