"""Whole nodes whose answers all come late: over a far link, or from slow disks. Times are virtual."""

from __future__ import annotations

from contextlib import closing
from dataclasses import replace
from typing import Final

from tests.support.crash.calls import PATHS, Run
from tests.support.node_sim.schedule import listening

_ROUND_TRIP_S: Final = 0.6
_SYNC_S: Final = 0.4  # less than an election timeout


def test_a_far_member_heals_and_serves(run: Run) -> None:
    """Each of its questions is repeated before the answer comes."""
    _, far, _ = run.roles()
    run.cluster.streams.far_s[far.name] = _ROUND_TRIP_S / 2

    far.wipe()
    run.until(run.cluster.is_whole)

    run.asked = far
    run.put("inline", 300)
    run.put("blob", 20_000)
    assert run.stored.keys() == {"before", "inline", "blob"}
    run.check_everywhere()


def test_two_slow_disks_elect_a_leader(run: Run) -> None:
    """A voter that syncs for too long counts as dead, and its vote is lost with the connection."""
    cluster, (leader, one, two) = run.cluster, run.roles()
    one.sync_range_s = two.sync_range_s = (_SYNC_S, _SYNC_S)

    cluster.retire(leader)

    assert cluster.world.wait_for(lambda: cluster.leader() is not None, 10.0), cluster.standing()
    run.put("after", 300)
    assert "after" in run.stored


def test_four_slow_disks_elect_a_leader() -> None:
    """Writing a vote takes longer than an election timeout: all stood again and again before any vote could come."""
    run = Run(replace(PATHS["put"], nodes=5))
    cluster = run.cluster
    with listening(cluster), closing(cluster):
        run.begin()
        leader = cluster.leader()
        assert leader is not None
        for machine in cluster.machines.values():
            machine.sync_range_s = (0.28, 0.32)

        cluster.retire(leader)

        assert cluster.world.wait_for(lambda: cluster.leader() is not None, 30.0)
        run.put("after", 300)
        assert "after" in run.stored
