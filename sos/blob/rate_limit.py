"""Rate limits for background I/O: a token bucket, its throttles, and a budget of disk time.

Each gateway has one token bucket for the replicas that it pulls or serves for resync and the
catalog snapshots that it serves. Each pulled blob costs 44 KiB in addition to its size, for its
fsyncs and catalog row. While a blob read or write has been pending on the node's disk for 0.25 s,
the rate drops to a quarter.

The limit applies per gateway, so a node with several gateways can exceed it in total. It does not
react to client latency.
"""

import asyncio
from collections.abc import AsyncGenerator, Awaitable, Callable
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from math import inf
from typing import Final

from sos.base.disk_health import BUSY_S
from sos.base.timing.clock import Clock

# Waits until the given number of bytes may be transferred.
Throttle = Callable[[int], Awaitable[None]]
# Surrounds one short piece of background work on a disk.
DiskStep = Callable[[], AbstractAsyncContextManager[None]]

# The bucket holds this many seconds of tokens. Longer bursts delay client requests.
_BURST_S: Final = 0.01
BACKOFF_FACTOR: Final = 4  # Resync slows down by this factor while this node's disk is busy.
_IDLE_SHARE: Final = 0.5
# A monthly scrub and a daily inventory of a full 8 TB hard disk need about a tenth of its time.
_GUARANTEED_SHARE: Final = 0.15
_BUSY_S: Final = 2.0  # A disk counts as busy for this long after another request was seen.
_DEBT_S_MAX: Final = 30.0  # The longest pause, even after a stalled disk or a long urgent pass.


async def unthrottled(size_bytes: int) -> None:
    """A ``Throttle`` that never waits."""


class TokenBucket:
    """Limits a byte rate to ``bytes_s``.

    A caller may overdraw the bucket, so a request of any size passes. The next caller waits until
    the debt is repaid.
    """

    def __init__(self, clock: Clock, bytes_s: float, *, burst_s: float = _BURST_S) -> None:
        self._burst_s = burst_s
        self._bytes_s = bytes_s
        self._clock = clock
        self._repaid_at = clock.monotonic() - _BURST_S

    def reserve(self, size_bytes: int) -> float:
        """Take ``size_bytes`` tokens and return the seconds to wait before using them."""
        now = self._clock.monotonic()
        begin = max(self._repaid_at, now - self._burst_s)
        self._repaid_at = begin + size_bytes / self._bytes_s
        return max(begin - now, 0.0)

    async def take(self, size_bytes: int) -> None:
        """Take ``size_bytes`` tokens and wait until they may be used."""
        wait_s = self.reserve(size_bytes)
        if wait_s > 0:
            await asyncio.sleep(wait_s)


def average_throttle(clock: Clock, bytes_s: int) -> Throttle:
    """Return a throttle that holds an average rate. A rate of 0 means no limit."""
    # Up to a second of unused time is credited, so that pauses do not lower the average.
    bucket = TokenBucket(clock, bytes_s, burst_s=1.0)

    async def throttle(size_bytes: int) -> None:
        bucket.reserve(size_bytes)
        await bucket.take(0)  # Each caller waits for its own debt, so the last bytes count too.

    return throttle if bytes_s else unthrottled


def resync_throttle(bucket: TokenBucket, is_disk_behind: Callable[[float], bool]) -> Throttle:
    """Return a throttle that runs at the bucket's rate, or a quarter of it while the disk lags.

    ``is_disk_behind`` is ``BlobFiles.is_behind``.
    """

    async def throttle(size_bytes: int) -> None:
        factor = BACKOFF_FACTOR if is_disk_behind(BUSY_S) else 1
        await bucket.take(size_bytes * factor)

    return throttle


class DiskBudget:
    """The share of a node's disk time that the routine inventory and the scrub use together.

    The share drops to a guaranteed minimum while this gateway has other reads or writes pending.
    Load from other processes makes the steps longer, and with them the pauses.
    """

    def __init__(self, clock: Clock, is_disk_behind: Callable[[float], bool]) -> None:
        self._clock = clock
        self._is_disk_behind = is_disk_behind
        self._repaid_at = -inf
        self._busy_until = -inf

    @asynccontextmanager
    async def step(self) -> AsyncGenerator[None]:
        """Wait until the earlier steps are within the budget, then charge the block's time.

        Steps that run during the wait do not prolong it.
        """
        wait_s = self._repaid_at - self._clock.monotonic()
        if wait_s > _BURST_S:
            await asyncio.sleep(wait_s)
        async with self.urgent_step():
            yield

    @asynccontextmanager
    async def urgent_step(self) -> AsyncGenerator[None]:
        """Start at once. The step's disk time is charged to the routine steps."""
        began_at = self._clock.monotonic()
        was_busy = self._is_disk_behind(0)
        try:
            yield
        finally:
            now = self._clock.monotonic()
            if was_busy or self._is_disk_behind(0):
                self._busy_until = now + _BUSY_S
            share = _GUARANTEED_SHARE if now < self._busy_until else _IDLE_SHARE
            repaid_at = max(self._repaid_at, began_at) + (now - began_at) / share
            self._repaid_at = min(repaid_at, now + _DEBT_S_MAX)
