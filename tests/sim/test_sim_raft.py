"""Random fault schedules on Raft engines, for a bounded CPU time.

``SOS_SIM_SECONDS`` sets the time, and ``SOS_SIM_FIRST`` sets the first seed.
"""

from __future__ import annotations

import os
import time
from collections import Counter

import pytest

from tests.support.raft_sim.schedule import Report, run_seed
from tests.support.raft_sim.traces import assert_one_trace

SECONDS = float(os.environ.get("SOS_SIM_SECONDS", "25"))
FIRST = int(os.environ.get("SOS_SIM_FIRST", "0"))

# Events that must occur within this many seeds. A fault that never fires tests nothing.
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
# Rarer events, which are required only if at least this many seeds ran.
RARE_SEEDS = 60
RARELY = ("truncation", "write_unknown", "late_frame", "refused_discarded")
VERY_RARE_SEEDS = 500  # about one seed in 55 has it, so fewer could miss it by chance
VERY_RARELY = ("torn_tail",)
RARELY_BY_MODE = {
    "map": ("snapshot_newer_term",),  # the other modes keep more log and need few snapshots
    "catalog": ("resend",),  # the map state machine does not deduplicate requests
}


def _explain(report: Report) -> str:
    return f"{report.violations[0]}\nreplay: {report.replay}"


@pytest.mark.timeout(3 * SECONDS + 120)
@pytest.mark.parametrize("mode", ["map", "catalog", "members"])
def test_no_promise_is_broken_under_faults(mode: str) -> None:
    """P1-P4 P8-P12 P15 P17 P22: three or five engines, every fault kind, and a final power loss."""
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


@pytest.mark.timeout(300)
@pytest.mark.parametrize("roles_change", [False, True])
def test_no_promise_is_broken_with_storage_nodes(roles_change: bool) -> None:
    """P1-P4 P8-P12 P15 P17: two of three or five engines start without a vote."""
    counts: Counter[str] = Counter()
    for seed in range(FIRST, FIRST + 4):
        report = run_seed(seed, roles=True, members=roles_change)
        assert not report.violations, _explain(report)
        counts += report.counts
    assert counts["read"]
    assert bool(counts["member_promoted"] and counts["member_demoted"]) is roles_change


@pytest.mark.parametrize("mode", ["", " --catalog", " --members"])
def test_report_gives_the_command_that_replays_its_seed(mode: str) -> None:
    """The command includes the mode, because the same seed gives another run in another mode."""
    report = Report(
        seed=7,
        nodes=5,
        catalog=mode == " --catalog",
        members=mode == " --members",
        virtual_s=1.0,
        digest="",
    )

    assert report.replay == f"scripts/simulate.py --seeds 7:8 --nodes 5 --engines{mode}"


def test_raft_simulation_is_deterministic() -> None:
    """Processes with different hash seeds produce the same trace for the same simulation seed."""
    program = (
        "from tests.support.raft_sim.schedule import run_seed\n"
        "print([run_seed(seed, seconds=6.0, catalog=seed == 5).digest for seed in (3, 4, 5)])"
    )
    assert_one_trace(program)
