"""Random fault schedules on Raft engines. ``test_seeds.py`` has further seeds."""

import pytest

from tests.support.raft_sim.reports import check_runs
from tests.support.raft_sim.schedule import Report, run_seed
from tests.support.raft_sim.traces import assert_one_trace

_SEEDS = {"map": range(5), "catalog": range(1), "members": range(2), "threads": range(2)}


@pytest.mark.parametrize("mode", _SEEDS)
def test_no_promise_is_broken_under_faults(mode: str, record_property) -> None:
    """P1-P4 P8-P12 P15 P17 P22: three or five engines, random faults, and a final power loss."""
    reports = (
        run_seed(
            seed, catalog=mode == "catalog", members=mode == "members", threads=mode == "threads"
        )
        for seed in _SEEDS[mode]
    )

    check_runs(reports, record_property, ("write_applied", "barrier_ok"))


@pytest.mark.timeout(300)
@pytest.mark.parametrize("roles_change", [False, True])
def test_no_promise_is_broken_with_storage_nodes(roles_change: bool, record_property) -> None:
    """P1-P4 P8-P12 P15 P17: two of three or five engines start without a vote."""
    reports = (run_seed(seed, roles=True, members=roles_change) for seed in range(4))

    counts = check_runs(reports, record_property, ["read"])

    assert bool(counts["member_promoted"] and counts["member_demoted"]) is roles_change


@pytest.mark.parametrize("mode", ["", " --catalog", " --members", " --wipes", " --threads on"])
def test_report_gives_the_command_that_replays_its_seed(mode: str) -> None:
    """The command includes the mode, because the same seed gives another run in another mode."""
    report = Report(
        seed=7,
        nodes=5,
        catalog=mode == " --catalog",
        members=mode == " --members",
        wipes=mode == " --wipes",
        threads=mode == " --threads on",
        virtual_s=1.0,
        digest="",
    )

    assert report.replay == f"scripts/simulate.py --seeds 7:8 --nodes 5 --engines{mode}"


def test_raft_simulation_is_deterministic() -> None:
    """Processes with different hash seeds produce the same trace for the same simulation seed."""
    program = (
        "from tests.support.raft_sim.schedule import run_seed\n"
        "print([run_seed(seed, seconds=6.0, catalog=seed == 5, threads=seed == 4).digest "
        "for seed in (3, 4, 5)])"
    )
    assert_one_trace(program)
