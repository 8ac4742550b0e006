"""Sizes the commands of a bulk deletion by how long the previous command took. Pure.

All later requests wait while a command is applied. A key takes microseconds if the catalog is
cached, and several seeks if it is not, so no fixed size suits both.
"""

from collections.abc import Callable
from functools import lru_cache
from math import inf
from typing import Final

from sos.base.timing.clock import Clock

KEYS_MIN: Final = 16
TARGET_S: Final = 0.25
# Smaller commands do not make slow syncs faster, so a command may always take this many times as
# long as one of the minimum size.
_OVERHEAD_FACTOR: Final = 3
_REMEMBERED_S: Final = 5.0
_BUCKETS_MAX: Final = 256


class BatchSize:
    """The size of the next command for one bucket. After a pause, it starts small again."""

    def __init__(self, clock: Clock, keys_max: int) -> None:
        self._clock = clock
        self._keys_max = keys_max
        self._keys = KEYS_MIN
        self._overhead_s = inf
        self._noted_at_s = -inf

    @property
    def keys(self) -> int:
        is_recent = self._clock.monotonic() - self._noted_at_s < _REMEMBERED_S
        return self._keys if is_recent else KEYS_MIN

    def note(self, key_count: int, began_s: float) -> None:
        """Record that a command which was proposed at ``began_s`` has just been answered."""
        self._noted_at_s = self._clock.monotonic()
        took_s = self._noted_at_s - began_s
        self._overhead_s = took_s if key_count <= KEYS_MIN else min(self._overhead_s, took_s)
        allowed_s = max(TARGET_S, _OVERHEAD_FACTOR * self._overhead_s)
        fitting = round(key_count * allowed_s / took_s) if took_s else self._keys_max
        self._keys = max(KEYS_MIN, min(fitting, self._keys_max))


def batch_sizes(clock: Clock, keys_max: int) -> Callable[[str], BatchSize]:
    """Return a lookup by bucket name, because one bucket can be cached while another is not."""
    return lru_cache(_BUCKETS_MAX)(lambda _: BatchSize(clock, keys_max))
