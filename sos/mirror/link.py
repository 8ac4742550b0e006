"""The resources that the mirrors of one source share: connections, bandwidth and memory.

Mirrors with the same URL, key, CA and bandwidth limit share one ``Link``. The limit is an average:
a page arrives at full speed, and then delays the next request.
"""

import asyncio
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager
from typing import Final

from sos.base.crypto.key_wrapping import KeyWrapper
from sos.base.limits import KIB, MIB
from sos.base.timing.clock import Clock
from sos.blob.rate_limit import average_throttle
from sos.catalog.schema.mirroring.mirrors import MirrorSource
from sos.mirror.client import SourceClient
from sos.service.ingest.messages import WHOLE_BYTES_MAX
from sos.service.services import Services

# Concurrent writes of small bodies. Commands that wait together share a log entry.
_WRITES_MAX: Final = 512
_FETCHES_MAX: Final = 64
# Under a bandwidth limit, fewer fetches run at once, so that each gets at least this rate.
_FETCH_BYTES_PER_S_MIN: Final = 256 * KIB
_STREAMS_MAX: Final = 16
_BUDGET_BYTES_PER_STREAM: Final = 16 * MIB  # Leaves half of the ``Copier``'s slots to clients.
_FULL_ROUNDS_MAX: Final = 4


class Target:
    """The local cluster. ``upload_bytes`` is the gateway's memory budget for uploads."""

    def __init__(
        self, services: Services, master_keys: KeyWrapper, clock: Clock, upload_bytes: int
    ) -> None:
        self.services = services
        self.catalog = services.sessions.catalog
        self.master_keys = master_keys
        self.clock = clock
        self.writes = asyncio.Semaphore(_WRITES_MAX)
        self.streams = _slots(upload_bytes // _BUDGET_BYTES_PER_STREAM, _STREAMS_MAX)


class Link:
    """Connects the target to one source. ``open`` sets ``client``."""

    def __init__(self, target: Target, source: MirrorSource) -> None:
        self.target = target
        self.full_rounds = asyncio.Semaphore(_FULL_ROUNDS_MAX)
        self._source = source
        rate = source.bandwidth_bytes_per_s
        self._fetches = _slots(
            rate // _FETCH_BYTES_PER_S_MIN if rate else _FETCHES_MAX, _FETCHES_MAX
        )
        self._opening = asyncio.Lock()
        self._is_open = False
        self._stack = AsyncExitStack()

    async def open(self) -> None:
        """Create the client, unless it exists. Raises: MasterKeyUnavailable."""
        source = self._source
        clock = self.target.clock
        async with self._opening:
            if not self._is_open:
                throttle = average_throttle(clock, source.bandwidth_bytes_per_s)
                client = SourceClient(source, self.target.master_keys, clock, throttle)
                self.client = await self._stack.enter_async_context(client)
                self._is_open = True

    def has_answered_within(self, period_s: float) -> bool:
        answered_s = self.client.answered_s if self._is_open else None
        return answered_s is not None and self.target.clock.monotonic() - answered_s <= period_s

    async def close(self) -> None:
        await self._stack.aclose()

    @asynccontextmanager
    async def fetching(self, size_bytes: int) -> AsyncIterator[None]:
        """Hold the slots that the transfer of one body needs."""
        target = self.target
        async with self._fetches, target.streams if size_bytes > WHOLE_BYTES_MAX else target.writes:
            yield


def _slots(count: int, count_max: int) -> asyncio.Semaphore:
    return asyncio.Semaphore(max(1, min(count, count_max)))
