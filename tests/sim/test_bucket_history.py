"""Bucket snapshots, forks and rollbacks, on whole nodes under faults."""

import pytest

from tests.support.node_sim.faults import Fault
from tests.support.node_sim.schedule import run_plain, run_seed

_FAILOVERS = (
    Fault(1.5, "power_cut", "leader"),
    Fault(5.0, "blackout", "n1"),
)
_EXPECTED = (
    "bucket_rolled_back",
    "bucket_forked",
    "task_cancelled",
    "read_during_task",
    "past_read",
    "leader_change",
)


@pytest.mark.timeout(240)
def test_snapshots_forks_and_rollbacks_survive_failovers():
    """P29, P30: every listing shows one whole state, and a snapshot keeps its state and bytes."""
    quick = {"seconds": 7.0, "load": "light", "timers": "short"}

    report = run_plain(1, faults=_FAILOVERS, snapshots=True, encryption=True, **quick)

    assert not report.violations, str(report.violations[0])
    assert [name for name in _EXPECTED if not report.counts[name]] == []


@pytest.mark.long
@pytest.mark.timeout(240)
@pytest.mark.parametrize("seed", range(8))
def test_snapshots_hold_in_random_configurations(seed):
    report = run_seed(seed, snapshots=True, erasure="off")

    assert not report.violations, f"{report.violations[0]}\nreplay: {report.replay}"
