"""Judges whether the series that ``soak.py`` has sampled level off."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from statistics import fmean
from typing import Final

# The first third of a run is its warm-up. Caches and journals take up to ten minutes to fill.
JUDGED_S_MIN: Final = 1800
_WINDOW_SAMPLES_MIN: Final = 10
# By the last word of a series' name: the share and the amount that growth must both exceed.
_ALLOWED: Final = {
    "memory_mib": (0.05, 2),
    "descriptors": (0.05, 4),
    "disk_mib": (0.15, 4),
    "reserve_mib": (0.5, 8),  # It follows the largest transaction so far, in steps of half.
    "median_ms": (0.5, 2),
    "p95_ms": (0.5, 20),
}


@dataclass(frozen=True, slots=True, kw_only=True)
class Trend:
    """The levels of a series just after the warm-up and at the end of the run."""

    name: str
    before: float
    after: float

    @property
    def is_growth(self) -> bool:
        share, amount = _ALLOWED[self.name.split()[-1]]
        return self.after - self.before > max(share * self.before, amount)

    def __str__(self) -> str:
        return f"{self.name}: {self.before:.1f} -> {self.after:.1f}"


def judge(samples: Sequence[Mapping[str, float]]) -> list[Trend] | None:
    """Return the trend of each series, or None if the run is too short to judge all of them.

    Each sample has its time under "seconds", and may lack some series.
    """
    if not samples or samples[-1]["seconds"] < JUDGED_S_MIN:
        return None
    warm = [sample for sample in samples if sample["seconds"] > samples[-1]["seconds"] / 3]
    trends = []
    for name in sorted({name for sample in samples for name in sample} - {"seconds"}):
        values = [sample[name] for sample in warm if name in sample]
        third = len(values) // 3
        if third < _WINDOW_SAMPLES_MIN:
            return None
        before, after = _level(values[:third]), _level(values[-third:])
        trends.append(Trend(name=name, before=before, after=after))
    return trends


def _level(values: Sequence[float]) -> float:
    """Return a trimmed mean. A median would jump when pooled buffers are held half of the time."""
    cut = len(values) // 5
    return fmean(sorted(values)[cut:-cut])
