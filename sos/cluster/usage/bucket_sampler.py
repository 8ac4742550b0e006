"""Copies the buckets' counters from the catalog into the usage records."""

import asyncio
from collections.abc import Awaitable, Callable
from typing import Final

from sos.catalog.schema.model import BucketRecord
from sos.catalog.store.catalog_store import CatalogStore
from sos.cluster.usage.bucket_days import BucketLog, Counters, Sizes

_BUCKETS_PER_PAUSE: Final = 100
_SCANNED_PER_S_MAX: Final = 1000  # On average. Only a store with far more buckets skips samples.
_BARRIER_VALID_S: Final = 30
_INTERRUPTION_S: Final = 300  # A longer time between two samples is a gap.


async def scan_buckets(store: CatalogStore) -> list[BucketRecord]:
    """Return all buckets. The scan pauses often, because Raft shares the event loop."""
    buckets: list[BucketRecord] = []
    while True:
        with store.view() as view:
            page = view.buckets(after=buckets[-1].name if buckets else "", limit=_BUCKETS_PER_PAUSE)
        buckets += page
        if len(page) < _BUCKETS_PER_PAUSE:
            return buckets
        await asyncio.sleep(0)


class BucketSampler:
    """Reads the catalog only after an entry was applied, and records only a current catalog.

    The recorded counters are always exact: ``is_counting`` concerns unfinished uploads only.
    """

    def __init__(
        self, log: BucketLog, store: CatalogStore, passes_barrier: Callable[[], Awaitable[bool]]
    ) -> None:
        self._log = log
        self._store = store
        self._passes_barrier = passes_barrier
        self._sizes = Sizes.of(())
        self._scanned_position: tuple[int, int] | None = None  # The entry that ``_sizes`` shows.
        # Intervals of Unix time, so that a clock that jumps either way leaves them.
        self._is_current_during = range(0)
        self._skips_scans_during = range(0)
        self._continues_during = range(0)

    async def sample(self, now_s: int) -> None:
        """Record the counters at ``now_s``, unless this node is cut off or far behind."""
        if now_s not in self._is_current_during:
            if not await self._passes_barrier():
                return
            self._is_current_during = range(now_s, now_s + _BARRIER_VALID_S)
        await self._record(now_s)

    async def sample_at_stop(self, now_s: int) -> None:
        """Record the last changes without a barrier, if this node was current until recently."""
        if now_s in self._continues_during:
            self._skips_scans_during = range(0)  # No later sample would make up for this one.
            await self._record(now_s)

    async def _record(self, now_s: int) -> None:
        if (position := self._store.applied()) != self._scanned_position:
            if now_s in self._skips_scans_during:
                return
            buckets = await scan_buckets(self._store)
            self._sizes = Sizes.of(
                (bucket.bucket_id, Counters(bucket.size_bytes, bucket.object_count))
                for bucket in buckets
            )
            self._scanned_position = position
            self._skips_scans_during = range(now_s, now_s + len(buckets) // _SCANNED_PER_S_MAX)
        if now_s in self._continues_during:
            self._log.extend(now_s, self._sizes)
        else:
            self._log.add(now_s, self._sizes)
        self._continues_during = range(now_s, now_s + _INTERRUPTION_S)
