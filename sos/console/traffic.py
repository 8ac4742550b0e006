"""Turns successive scrapes of a node's metrics into a series of request rates and latencies."""

from __future__ import annotations

import re
from collections import Counter, deque
from dataclasses import dataclass
from typing import Final

SAMPLE_INTERVAL_S: Final = 1.5
_GAP_S_MAX: Final = 90.0  # browsers run the timers of a hidden tab once a minute
_HISTORY_S: Final = 300.0
_SAMPLE: Final = re.compile(
    r"^(sos_s3_(?:requests_total|request_seconds_bucket)\{.*\}) (\S+)$", re.MULTILINE
)
_BOUND: Final = re.compile(r'\ble="([^"]+)"')


@dataclass(frozen=True, slots=True, kw_only=True)
class TrafficPoint:
    """The interval that ends at ``time``, in Unix seconds. Errors are responses with status 5xx."""

    time: float
    requests_per_s: float
    errors_per_s: float
    p50_ms: float | None
    p99_ms: float | None


class Traffic:
    """The recent points. The console scrapes only while somebody has the cluster page open."""

    def __init__(self) -> None:
        self.points: deque[TrafficPoint] = deque()
        self._counts: dict[str, float] = {}
        self._scraped_s = -_GAP_S_MAX

    def is_due(self, now_s: float) -> bool:
        return now_s - self._scraped_s >= SAMPLE_INTERVAL_S

    def add_scrape(self, text: str, *, now_s: float, wall_s: float) -> None:
        """Add a scrape in the Prometheus text format. ``now_s`` is monotonic."""
        counts = {name: float(value) for name, value in _SAMPLE.findall(text)}
        elapsed_s = now_s - self._scraped_s
        if elapsed_s < _GAP_S_MAX:
            # A gateway that has restarted counts from zero.
            increases = {
                name: count - before if count >= (before := self._counts.get(name, 0)) else count
                for name, count in counts.items()
            }
            self.points.append(_point(increases, elapsed_s, wall_s))
        # A busy gateway can miss a scrape. Its earlier counts must stay, or they would count again.
        self._counts |= counts
        self._scraped_s = now_s
        while self.points and not 0 <= wall_s - self.points[0].time <= _HISTORY_S:
            self.points.popleft()


def _point(increases: dict[str, float], elapsed_s: float, wall_s: float) -> TrafficPoint:
    requests = errors = 0.0
    cumulative: Counter[float] = Counter()
    for name, increase in increases.items():
        if bound := _BOUND.search(name):
            cumulative[float(bound[1])] += round(increase)
        else:
            requests += increase
            errors += increase if 'status="5' in name else 0
    return TrafficPoint(
        time=wall_s,
        requests_per_s=round(requests / elapsed_s, 2),
        errors_per_s=round(errors / elapsed_s, 2),
        p50_ms=_quantile_ms(cumulative, 0.5),
        p99_ms=_quantile_ms(cumulative, 0.99),
    )


def _quantile_ms(cumulative: Counter[float], quantile: float) -> float | None:
    """Interpolate within the histogram bucket that holds the quantile, as Prometheus does."""
    rank = quantile * max(cumulative.values(), default=0)
    if not rank:
        return None
    lower_s, below = 0.0, 0
    for upper_s, count in sorted(cumulative.items())[:-1]:  # The last bucket is unbounded.
        if count >= rank:
            return round(
                1000 * (lower_s + (upper_s - lower_s) * (rank - below) / (count - below)), 2
            )
        lower_s, below = upper_s, count
    return 1000 * lower_s
