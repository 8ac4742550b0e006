"""Seeds of the simulation, for a bounded processor time; ``SOS_SIM_SECONDS`` raises it, ``SOS_SIM_FIRST`` moves the seeds."""

from __future__ import annotations

import os
import time
from collections import Counter

import pytest

from tests.support.raft_sim.schedule import Report, run_seed
from tests.support.raft_sim.traces import assert_one_trace

SECONDS = float(os.environ.get("SOS_SIM_SECONDS", "25"))
FIRST = int(os.environ.get("SOS_SIM_FIRST", "0"))

# What this many seeds must have seen at least once: a fault that did not fire is no test.
SOME_SEEDS = 12
SOMETIMES = (
    "leader_change",
    "election",
    "crash",
    "crash_inside",
    "power_cut_in_write",
    "power_loss",
    "snapshot_install",
    "barrier_ok",
    "barrier_refused",
    "write_applied",
    "refused_not_leader",
    "transfer_started",
    "fault_disks_fill",
)
# rarer: of runs with at least this many seeds
RARE_SEEDS = 60
RARELY = ("truncation", "write_unknown", "late_frame", "refused_discarded")
VERY_RARE_SEEDS = 500  # six in 332 seeds: fewer seeds would miss it by chance
VERY_RARELY = ("torn_tail",)
RARELY_BY_MODE = {
    "map": ("snapshot_newer_term",),  # the others keep so much log that they want few copies
    "catalog": ("resend",),  # scenario 96: a map remembers no request
}


def _explain(report: Report) -> str:
    return f"{report.violations[0]}\nreplay: {report.replay}"


@pytest.mark.timeout(3 * SECONDS + 120)
@pytest.mark.parametrize("mode", ["map", "catalog", "members"])
def test_no_promise_is_broken_under_faults(mode: str) -> None:
    """P1-P4 P8-P12 P15 P17 P22 (faults.md 1): three and five engines, all faults, power loss at the end."""
    stop = time.process_time() + SECONDS / 3
    counts: Counter[str] = Counter()
    seed = FIRST
    while time.process_time() < stop:
        report = run_seed(seed, catalog=mode == "catalog", members=mode == "members")
        assert not report.violations, _explain(report)
        counts += report.counts
        seed += 1
    expected = [*SOMETIMES] if seed - FIRST >= SOME_SEEDS else []
    if seed - FIRST >= RARE_SEEDS:
        expected += RARELY + RARELY_BY_MODE.get(mode, ())
    if seed - FIRST >= VERY_RARE_SEEDS:
        expected += VERY_RARELY
    missing = [name for name in expected if not counts[name]]
    assert not missing, f"never happened in {seed - FIRST} seeds: {missing}"


@pytest.mark.parametrize("mode", ["", " --catalog", " --members"])
def test_a_report_tells_how_to_run_its_seed_again(mode: str) -> None:
    """Determinism (faults.md 3.3): without its mode a seed is another run."""
    report = Report(
        seed=7,
        nodes=5,
        catalog=mode == " --catalog",
        members=mode == " --members",
        virtual_s=1.0,
        digest="",
    )

    assert report.replay == f"scripts/simulate.py --seeds 7:8 --nodes 5 --engines{mode}"


def test_a_seed_is_a_run() -> None:
    """Determinism (faults.md 3.3): three seeds twice, in processes of different hash seeds, equal traces."""
    program = (
        "from tests.support.raft_sim.schedule import run_seed\n"
        "print([run_seed(seed, seconds=6.0, catalog=seed == 5).digest for seed in (3, 4, 5)])"
    )
    assert_one_trace(program)
