"""Counters, gauges and histograms, and their Prometheus text format.

Each process keeps its metrics as plain numbers. At a scrape, the core collects the samples of its
gateways, and only then imports the Prometheus client.
"""

from bisect import bisect_left
from collections.abc import Callable, Iterable, Sequence
from typing import Any

lazy from prometheus_client import CollectorRegistry, generate_latest
lazy from prometheus_client.core import Metric

from sos.base.reporting.traffic import SECONDS_BUCKETS


class Counter:
    """A monotonic counter for each combination of label values."""

    __slots__ = ("_values", "help", "labels", "name")

    def __init__(self, name: str, help_text: str, labels: tuple[str, ...]) -> None:
        self.name = name
        self.help = help_text
        self.labels = labels
        self._values: dict[tuple[str, ...], float] = {} if labels else {(): 0.0}

    def add(self, amount: float = 1.0, *label_values: str) -> None:
        self._values[label_values] = self._values.get(label_values, 0.0) + amount

    def total(self, includes: Callable[[tuple[str, ...]], bool] = lambda _: True) -> float:
        """Return the sum over the combinations of label values that ``includes`` selects."""
        return sum(value for labels, value in self._values.items() if includes(labels))

    def sample(self) -> list[Any]:
        rows = [[list(labels), value] for labels, value in self._values.items()]
        return ["counter", self.name, self.help, list(self.labels), rows]


class Gauge:
    """Values that are computed at scrape time, one for each combination of label values."""

    __slots__ = ("_read", "help", "labels", "name")

    def __init__(
        self,
        name: str,
        help_text: str,
        labels: tuple[str, ...],
        read: Callable[[], Iterable[tuple[tuple[str, ...], float]]],
    ) -> None:
        self.name = name
        self.help = help_text
        self.labels = labels
        self._read = read

    def sample(self) -> list[Any]:
        rows = [[list(labels), float(value)] for labels, value in self._read()]
        return ["gauge", self.name, self.help, list(self.labels), rows]


class Histogram:
    """A bucketed count of observations for each combination of label values."""

    __slots__ = ("_bounds", "_rows", "help", "labels", "name")

    def __init__(
        self, name: str, help_text: str, labels: tuple[str, ...], bounds: Sequence[float]
    ) -> None:
        self.name = name
        self.help = help_text
        self.labels = labels
        self._bounds = tuple(bounds)
        self._rows: dict[tuple[str, ...], tuple[list[int], list[float]]] = {}

    def observe(self, value: float, *label_values: str) -> None:
        row = self._rows.get(label_values)
        if row is None:
            row = self._rows[label_values] = ([0] * (len(self._bounds) + 1), [0.0])
        row[0][bisect_left(self._bounds, value)] += 1
        row[1][0] += value

    def bucket_totals(self) -> tuple[int, ...]:
        """Return the number of observations in each bucket, summed over all label values."""
        rows = [counts for counts, _ in self._rows.values()]
        return tuple(sum(row[bucket] for row in rows) for bucket in range(len(self._bounds) + 1))

    def sample(self) -> list[Any]:
        rows = [[list(labels), counts, total[0]] for labels, (counts, total) in self._rows.items()]
        return ["histogram", self.name, self.help, list(self.labels), rows, list(self._bounds)]


class Metrics:
    """The metrics registry of one process."""

    def __init__(self) -> None:
        self._all: list[Counter | Gauge | Histogram] = []

    def counter(self, name: str, help_text: str, *labels: str) -> Counter:
        metric = Counter(name, help_text, labels)
        self._all.append(metric)
        return metric

    def gauge(self, name: str, help_text: str, read: Callable[[], float]) -> Gauge:
        return self.gauges(name, help_text, (), lambda: [((), read())])

    def gauges(
        self,
        name: str,
        help_text: str,
        labels: tuple[str, ...],
        read: Callable[[], Iterable[tuple[tuple[str, ...], float]]],
    ) -> Gauge:
        metric = Gauge(name, help_text, labels, read)
        self._all.append(metric)
        return metric

    def histogram(
        self, name: str, help_text: str, *labels: str, bounds: Sequence[float] = SECONDS_BUCKETS
    ) -> Histogram:
        metric = Histogram(name, help_text, labels, bounds)
        self._all.append(metric)
        return metric

    def samples(self) -> list[Any]:
        """The current values as plain lists, which can be sent over the link to ``render``."""
        return [metric.sample() for metric in self._all]


def render(processes: dict[str, list[Any]]) -> bytes:
    """Render the samples of a node's processes in Prometheus text format, labelled by process."""
    # Imported at the first scrape, because the import takes 190 ms.
    families: dict[str, Metric] = {}
    for process, samples in sorted(processes.items()):
        for kind, name, help_text, labels, rows, *bounds in samples:
            family = families.setdefault(name, Metric(name, help_text, kind))
            for row in rows:
                values = dict(zip(labels, row[0], strict=True)) | {"process": process}
                if kind == "histogram":
                    _add_histogram(family, name, values, row, bounds[0])
                else:
                    family.add_sample(
                        name + ("_total" if kind == "counter" else ""), values, row[1]
                    )

    class Collected:
        def collect(self) -> Iterable[Metric]:
            return families.values()

    registry = CollectorRegistry()
    registry.register(Collected())
    return generate_latest(registry)


def _add_histogram(
    family: Any,  # noqa: ANN401 - prometheus_client is loaded only when scraped
    name: str,
    labels: dict[str, str],
    row: list[Any],
    bounds: list[float],
) -> None:
    total = 0
    for bound, count in zip([*map(str, bounds), "+Inf"], row[1], strict=True):
        total += count
        family.add_sample(f"{name}_bucket", {**labels, "le": bound}, total)
    family.add_sample(f"{name}_count", labels, total)
    family.add_sample(f"{name}_sum", labels, row[2])
