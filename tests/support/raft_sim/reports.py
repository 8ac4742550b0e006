"""Turns the reports of simulated runs into the verdict and the figures of a test."""

from collections import Counter
from collections.abc import Callable, Collection, Iterable
from typing import TYPE_CHECKING

import pytest

if TYPE_CHECKING:
    from tests.support.node_sim import schedule as nodes
    from tests.support.raft_sim import schedule as engines


def check_runs(
    reports: Iterable[nodes.Report | engines.Report],
    record_property: Callable[[str, object], None],
    expected: Collection[str] = (),
    *,
    seeds_min: int | None = None,
) -> Counter[str]:
    """Fail at the first violation, or if no run had one of the ``expected`` events.

    Record the numbers of seeds and operations for pytest, and return the counts of all events.

    A code change shifts the timing of a seed, and so the events that it has. With ``seeds_min``,
    the reports after that many are spares, which are taken only while an event is missing.
    """
    counts: Counter[str] = Counter()
    seeds = operations = 0
    try:
        for report in reports:
            seeds, operations = seeds + 1, operations + report.ops
            assert not report.violations, f"{report.violations[0]}\nreplay: {report.replay}"
            counts += report.counts
            if seeds_min and seeds >= seeds_min and all(counts[name] for name in expected):
                break
    finally:
        record_property("seeds", seeds)
        record_property("operations", operations)
    if missing := [name for name in expected if not counts[name]]:
        # This is no assertion, because it shows no broken promise and must not catch a mutant.
        pytest.fail(f"never happened in {seeds} seeds: {missing}")
    return counts
