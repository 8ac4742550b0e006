"""Keeps ``Position.number`` up with the clock, so that no number is issued twice. Pure.

Version ids, event ids and most other ids derive from that number. A store that returns to an
earlier state repeats its log indexes, and often cannot know that. Its clock does not return,
however. The leader therefore skips numbers until they have caught up with the clock.
"""

from typing import Final

from msgspec import Struct

from sos.base.features import LEVEL_SAFE_DEFAULTS
from sos.shared.since import Since

_ORIGIN_MS: Final = 1_577_836_800_000  # The start of 2020.
_ENTRIES_PER_MS: Final = 4  # More than a log sustains.
_CLOCK_INDEX_MAX: Final = 1 << 44  # The year 2159. No wrong clock can use up the numbers.
SKIPPED_MAX: Final = 1 << 45
RANDOM_SKIP_BYTES: Final = 3


class Numbering(Struct, frozen=True, kw_only=True):
    """``skipped`` is added to each log index. The sum follows the clock, plus ``lead``."""

    skipped: int = 0
    lead: int = 0  # The recovery epochs of the clusters from which this one was restored.


@Since(LEVEL_SAFE_DEFAULTS)
class SkipNumbers(Struct, frozen=True, kw_only=True):
    """Raise ``Numbering.skipped`` to ``skipped``."""

    skipped: int


def index_by_clock(wall_ms: int) -> int:
    """Return an index above all that the clock has given before, and all that followed those."""
    return min((wall_ms - _ORIGIN_MS) * _ENTRIES_PER_MS, _CLOCK_INDEX_MAX)


def fresh_start(current: int, by_clock: int, random: bytes) -> int:
    """Return where to continue after ``current``. Chance replaces a clock that is behind."""
    return by_clock if by_clock > current else current + int.from_bytes(random)
