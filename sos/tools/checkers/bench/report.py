"""Summarizes the samples of a run as medians and ratios."""

from collections.abc import Mapping, Sequence
from statistics import median
from typing import Any

from msgspec import Struct
from msgspec.structs import asdict

from sos.tools.checkers.bench.plan import Load, Plan
from sos.tools.checkers.bench.workload import Sample


class Turn(Struct, frozen=True, kw_only=True):
    """One store's turn at one load. ``cpu_s`` is the CPU time of each monitored store meanwhile."""

    store: str
    load: Load
    sample: Sample
    cpu_s: Mapping[str, float]


class Result(Struct, frozen=True, kw_only=True):
    """One store's figures for one load. Each is the median over the rounds, except for counts.

    ``ratio`` compares the rate with the first store's rate in the same round. The last two fields
    need a monitor: the store's CPU time per request, and the cores that the other stores used.
    """

    rate: float
    rates: tuple[float, ...]
    ratio: float | None
    p50_ms: float | None
    p99_ms: float | None
    requests: int
    failures: int
    client_cpu_ms: float | None
    store_cpu_ms: float | None
    other_stores_cores: float | None


class Report(Struct):
    """The results of a run. A store in ``excluded`` maps to the reason, and has no figures."""

    plan: Plan
    turns: list[Turn] = []
    excluded: dict[str, str] = {}
    leftovers: list[str] = []
    is_complete: bool = False

    def results(self, load: Load) -> dict[str, Result]:
        """Return the result of each store that has run ``load``, in the order of the plan."""
        by_store = {
            store.name: turns
            for store in self.plan.stores
            if store.name not in self.excluded
            and (turns := [t for t in self.turns if (t.store, t.load) == (store.name, load)])
        }
        reference = _rates(by_store.get(self.plan.stores[0].name, []))
        return {name: _summarize(turns, reference) for name, turns in by_store.items()}

    def problems(self) -> list[str]:
        """Return one line for each excluded store, store with failures, and remaining bucket."""
        lines = [f"{name} has no results: {reason}" for name, reason in self.excluded.items()]
        for store in self.plan.stores:
            failed = [t.sample for t in self.turns if t.store == store.name and t.sample.failures]
            if failed:
                total = sum(sample.failures for sample in failed)
                lines.append(
                    f"{store.name}: {total} of the requests failed; the first was "
                    f"{failed[0].first_failure}"
                )
        return lines + self.leftovers

    def to_document(self) -> dict[str, Any]:
        """Return the report as a JSON value. It contains no credentials."""
        return {
            "rounds": self.plan.rounds,
            "duration_s": self.plan.duration_s,
            "is_complete": self.is_complete,
            "stores": {
                store.name: {"endpoints": [endpoint.name for endpoint in store.endpoints]}
                for store in self.plan.stores
            },
            "loads": [
                {
                    "name": load.name,
                    **asdict(load),
                    "unit": load.unit,
                    "results": {
                        name: asdict(result) for name, result in self.results(load).items()
                    },
                }
                for load in self.plan.loads
            ],
            "problems": self.problems(),
        }


def _rates(turns: Sequence[Turn]) -> tuple[float, ...]:
    return tuple(turn.load.rate(turn.sample.requests, turn.sample.seconds) for turn in turns)


def _median(values: Sequence[float]) -> float | None:
    return median(values) if values else None


def _summarize(turns: Sequence[Turn], reference_rates: Sequence[float]) -> Result:
    rates = _rates(turns)
    served = [turn.sample for turn in turns if turn.sample.requests]
    monitored = [turn for turn in turns if turn.cpu_s and turn.sample.requests]
    pairs = zip(rates, reference_rates, strict=False)  # An interrupted round is incomplete.
    return Result(
        rate=median(rates),
        rates=rates,
        ratio=_median([rate / reference for rate, reference in pairs if reference]),
        p50_ms=_median([sample.p50_ms for sample in served]),
        p99_ms=_median([sample.p99_ms for sample in served]),
        requests=sum(sample.requests for sample in served),
        failures=sum(turn.sample.failures for turn in turns),
        client_cpu_ms=_median([sample.client_cpu_s / sample.requests * 1e3 for sample in served]),
        store_cpu_ms=_median([t.cpu_s[t.store] / t.sample.requests * 1e3 for t in monitored]),
        other_stores_cores=_median(
            [(sum(t.cpu_s.values()) - t.cpu_s[t.store]) / t.sample.seconds for t in monitored]
        ),
    )
