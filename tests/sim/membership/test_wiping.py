"""Disks are lost under all faults. No acknowledged write is lost, and every node rejoins.

No term ever has two leaders.
"""

from __future__ import annotations

import os
import time
from collections import Counter

import pytest

from tests.support.raft_sim.cluster import Bed
from tests.support.raft_sim.wiping import run_wiping_seed

SECONDS = float(os.environ.get("SOS_SIM_SECONDS", "25")) / 3
FIRST = int(os.environ.get("SOS_SIM_FIRST", "0"))
SOME_SEEDS = 6


@pytest.mark.timeout(3 * SECONDS + 120)
def test_lost_disks_break_no_promise() -> None:
    """P1 P8 P9 P12 P16: three or five engines repeatedly lose one disk at a time."""
    stop = time.process_time() + SECONDS
    counts: Counter[str] = Counter()
    seed = FIRST
    while time.process_time() < stop:
        bed = run_wiping_seed(seed, nodes=5 if seed % 4 == 3 else 3)
        violations = bed.checker.violations
        assert not violations, f"run_wiping_seed({seed}): {violations[0]}"
        counts += bed.world.counts
        seed += 1
    if seed - FIRST >= SOME_SEEDS:
        for name in ("disk_lost", "list_proposed", "snapshot_install", "election"):
            assert counts[name], name


def test_checker_accepts_a_late_append_from_a_wiped_leader() -> None:
    """A test of the harness: an append is still in flight when its sender loses its disk."""
    assert not run_wiping_seed(63, nodes=5).checker.violations


def test_simulation_detects_a_wiped_node_that_keeps_its_id(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """P1, P9: a node that forgot its votes and entries loses writes or elects two leaders."""
    monkeypatch.setattr(Bed, "next_incarnation", lambda self, name: name)
    assert any(run_wiping_seed(seed, seconds=12.0).checker.violations for seed in range(30))
