"""Reduces a failing seed to the faults that it needs, and writes those as a test."""

import time
from collections.abc import Callable, Sequence
from dataclasses import asdict
from pathlib import Path

from tests.support.node_sim.configuration import draw_configuration
from tests.support.node_sim.faults import Fault
from tests.support.node_sim.schedule import Report, run_seed

_TEMPLATE = '''"""Found by the simulation: seed {seed}, {promise}."""

from __future__ import annotations

from tests.support.node_sim.faults import Fault
from tests.support.node_sim.schedule import run_seed

CHOICES = {choices}
FAULTS = (
{faults}
)


def test_seed_{seed}() -> None:
    """{promise}: {what}"""
    report = run_seed({seed}, faults=FAULTS, **CHOICES)

    assert not report.violations, str(report.violations[0])
'''


def shrink(
    faults: Sequence[Fault], fails: Callable[[Sequence[Fault]], bool], *, seconds: float
) -> list[Fault]:
    """Return the faults that ``fails`` needs: drop halves, then quarters, down to single faults.

    No further attempt starts after ``seconds``.
    """
    kept = list(faults)
    stop = time.monotonic() + seconds
    size = len(kept)
    while size > 0:
        at = 0
        while at < len(kept):
            without = kept[:at] + kept[at + size :]
            if time.monotonic() > stop:
                return kept
            if fails(without):
                kept = without
            else:
                at += size
        size //= 2
    return kept


def shrink_report(report: Report, *, seconds: float) -> list[Fault]:
    """Return a subset of a failed run's faults that still breaks the same promise."""
    promise = report.violations[0].promise

    def fails(faults: Sequence[Fault]) -> bool:
        again = run_seed(report.seed, faults=faults, **report.pinned)
        return any(violation.promise == promise for violation in again.violations)

    return shrink(report.faults, fails, seconds=seconds)


def write_test(report: Report, faults: Sequence[Fault], directory: Path) -> Path:
    """Write a test that runs the seed with only ``faults``, and return its path."""
    violation = report.violations[0]
    what = str(violation).partition("\n")[0].partition(": ")[2][:100].replace('"', "'")
    path = directory / f"test_found_{report.seed}.py"
    path.write_text(
        _TEMPLATE.format(
            seed=report.seed,
            choices=asdict(draw_configuration(report.seed, **report.pinned)),
            promise=violation.promise,
            what=what.replace("\\", "/"),
            faults="\n".join(f"    {fault!r}," for fault in faults),
        )
    )
    return path
