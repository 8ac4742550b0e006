"""The pass rule of ``soak.py``: each series stays within its bound, or else levels off."""

from collections.abc import Sequence
from dataclasses import dataclass
from statistics import fmean
from typing import Final

from _soak_bounds import DRIVES, SCAN_PERIOD_S, Sample, allowance, bounds

JUDGED_S_MIN: Final = 7200
FEED_S: Final = 600  # The webhook must deliver an hour's expirations within this retention.
# The first lifecycle scan is the largest burst of work, so it sets the peak size of each heap.
_WARM_UP_S: Final = SCAN_PERIOD_S + FEED_S
_WINDOW_SAMPLES_MIN: Final = 10
# By the last word of a series' name: the share and the amount that growth must both exceed.
_TOLERANCES: Final = {
    "memory_mib": (0.05, 2),
    "descriptors": (0.05, 4),
    "disk_mib": (0.15, 4),
    "rows": (0.15, 60),  # A minute of history has up to 60 time marks.
    "median_ms": (0.5, 2),
    "p95_ms": (0.5, 20),
    "cpu_ms": (0.5, 2),
}
# These series are inputs of the bounds, or help to diagnose a failure.
_UNJUDGED: Final = ("seconds", "count", "bytes", "cpu_s")


@dataclass(frozen=True, slots=True, kw_only=True)
class Trend:
    """The levels of a series just after the warm-up and at the end of the run."""

    name: str
    before: float
    after: float
    allowance: float

    @property
    def limit(self) -> float:
        share, amount = _TOLERANCES[self.name.split()[-1]]
        return self.before + self.allowance + max(share * self.before, amount)

    @property
    def is_growth(self) -> bool:
        return self.after > self.limit

    def __str__(self) -> str:
        designed = f", with {self.allowance:.1f} by design" if self.allowance else ""
        levels = f"{self.before:.1f} -> {self.after:.1f}"
        return f"{self.name}: {levels} (limit {self.limit:.1f}{designed})"


@dataclass(frozen=True, slots=True, kw_only=True)
class Peak:
    """The sample in which a series took the largest share of its bound."""

    name: str
    value: float
    bound: float
    seconds: float

    @property
    def share(self) -> float:
        return self.value / self.bound

    def __str__(self) -> str:
        return f"{self.name}: {self.value:.1f} of {self.bound:.1f} at {self.seconds / 60:.1f} min"


def peaks(samples: Sequence[Sample]) -> list[Peak]:
    """Return the peak of each bounded series, in a run of any length."""
    found: dict[str, Peak] = {}
    for count, sample in enumerate(samples, 1):
        for name, bound in _all_bounds(samples[:count]).items():
            peak = Peak(name=name, value=sample[name], bound=bound, seconds=sample["seconds"])
            if name not in found or peak.share >= found[name].share:
                found[name] = peak
    return list(found.values())


def judge(samples: Sequence[Sample]) -> list[Trend] | None:
    """Return the trend of each series without a bound, or None if any has too few samples.

    Each sample has its time under "seconds", and may lack some latencies.
    """
    if not samples or samples[-1]["seconds"] < JUDGED_S_MIN:
        return None
    warm = [sample for sample in samples if sample["seconds"] > _WARM_UP_S]
    before: dict[str, float] = {}
    after: dict[str, float] = {}
    for name in {name for sample in samples for name in sample}:
        values = [sample[name] for sample in warm if name in sample]
        third = len(values) // 3
        if third < _WINDOW_SAMPLES_MIN:
            return None
        before[name] = _level(values[:third])
        after[name] = _level(values[-third:])

    def gain(name: str) -> float:
        return max(0, after[name] - before[name])

    return [
        Trend(name=name, before=before[name], after=after[name], allowance=allowance(name, gain))
        for name in sorted(before.keys() - _all_bounds(samples).keys())
        if name.split()[-1] not in _UNJUDGED
    ]


def _all_bounds(samples: Sequence[Sample]) -> dict[str, float]:
    return {name: bound for site in DRIVES for name, bound in bounds(site, samples).items()}


def _level(values: Sequence[float]) -> float:
    """Return a trimmed mean. A median would jump when pooled buffers are held half of the time."""
    cut = len(values) // 5
    return fmean(sorted(values)[cut:-cut])
