"""Decides when the GC watermark may rise and when the lease of a hold has expired. Pure.

The watermark is the lowest log index at which an upload may have begun and still commit. An
unreferenced file below it can never become referenced, so garbage collection may unlink it. See
docs/internals/blob-lifecycle.md.
"""

from collections import deque
from collections.abc import Sequence

from sos.base.timing.clock import Clock
from sos.catalog.schema.backups import GcHold


class WatermarkSamples:
    """This node's samples of (monotonic time, applied index). A new leader uses its own samples.

    Wall clocks and file times are not trusted. A node that has just started has no old samples, so
    its watermark rises only after ``age_s``. That can delay the collection of orphaned blobs, but
    never makes it early.
    """

    def __init__(self, *, clock: Clock, age_s: float) -> None:
        self._clock = clock
        self._age_s = age_s
        self._samples: deque[tuple[float, int]] = deque()
        self._applied_index = self._watermark = 0  # As of the previous call of ``sample``.

    def sample(self, applied_index: int, watermark: int = 0) -> None:
        """Record the applied index, unless only an entry that raised the watermark has advanced it.

        Raising the watermark is itself a log entry. If that entry were always sampled, it would
        cause another such entry ``age_s`` later, and an idle cluster would write forever.

        The entry is sampled if the watermark has reached the newest sample. An upload may begin and
        fail in an idle cluster, and its file is collected only once the watermark has passed the
        index at which it began.
        """
        watermark_entries = int(watermark > self._watermark)
        has_other_entries = applied_index - self._applied_index > watermark_entries
        self._applied_index = applied_index
        self._watermark = watermark
        if has_other_entries or not self._samples or watermark >= self._samples[-1][1]:
            self._samples.append((self._clock.monotonic(), applied_index))

    def floor(self) -> int | None:
        """Return the newest index that was applied at least ``age_s`` ago, or None."""
        cutoff_s = self._clock.monotonic() - self._age_s
        index = None
        while self._samples and self._samples[0][0] <= cutoff_s:
            index = self._samples.popleft()[1]
        # Keep the result as a sample, so that the next call returns at least this index.
        if index is not None:
            self._samples.appendleft((cutoff_s, index))
        return index


class HoldLeases:
    """Remembers when this leader first saw the latest renewal of each hold.

    Only the monotonic clock counts, and a new leader starts every lease again. A hold can
    therefore expire late, but never early.
    """

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._seen_at_s: dict[GcHold, float] = {}  # Each renewal of a hold is a different key.

    def reset(self) -> None:
        """Forget all times, because this node has gained or lost leadership."""
        self._seen_at_s = {}

    def expired(self, holds: Sequence[GcHold]) -> list[GcHold]:
        """Observe the current holds, and return those that were not renewed within their lease."""
        now_s = self._clock.monotonic()
        self._seen_at_s = {hold: self._seen_at_s.get(hold, now_s) for hold in holds}
        return [hold for hold in holds if now_s - self._seen_at_s[hold] >= hold.lease_s]
