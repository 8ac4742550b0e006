"""Disks are lost under all faults. No acknowledged write is lost, and every node rejoins.

No term ever has two leaders. ``tests/sim/test_seeds.py`` has further seeds.
"""

import pytest

from tests.support.raft_sim.cluster import Bed
from tests.support.raft_sim.reports import check_runs
from tests.support.raft_sim.wiping import run_wiping_seed


@pytest.mark.parametrize("seed", [0, 3])
def test_lost_disks_break_no_promise(seed: int, record_property) -> None:
    """P1 P8 P9 P12 P16: three or five engines repeatedly lose one disk at a time."""
    check_runs([run_wiping_seed(seed)], record_property, ("disk_lost", "list_proposed"))


def test_checker_accepts_a_late_append_from_a_wiped_leader() -> None:
    """A test of the harness: an append is still in flight when its sender loses its disk."""
    assert not run_wiping_seed(63, nodes=5).violations


def test_simulation_detects_a_wiped_node_that_keeps_its_id(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """P1, P9: a node that forgot its votes and entries loses writes or elects two leaders."""
    monkeypatch.setattr(Bed, "next_incarnation", lambda self, name: name)
    assert any(run_wiping_seed(seed, seconds=12.0).violations for seed in range(30))
