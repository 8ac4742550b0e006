"""Simulated nodes with high latency, from a long-distance link or from slow disks."""

from contextlib import closing
from copy import replace
from typing import Final

from tests.support.crash.calls import PATHS, Run
from tests.support.node_sim.schedule import capturing_logs

_ROUND_TRIP_S: Final = 0.6
_SYNC_S: Final = 0.4  # less than an election timeout


def test_distant_member_is_rebuilt_and_serves(run: Run) -> None:
    """The round trip is so long that the member resends each request before the reply arrives."""
    _, far, _ = run.roles()
    run.cluster.streams.far_s[far.name] = _ROUND_TRIP_S / 2

    far.wipe()
    run.until(run.cluster.is_whole)

    run.asked = far
    run.put("inline", 300)
    run.put("blob", 20_000)
    assert run.stored.keys() == {"before", "inline", "blob"}
    run.check_everywhere()


def test_two_members_with_slow_disks_elect_a_leader(run: Run) -> None:
    """A voter that syncs slowly must not be declared dead: closing its connection loses its
    vote.
    """
    cluster, (leader, one, two) = run.cluster, run.roles()
    one.sync_range_s = two.sync_range_s = (_SYNC_S, _SYNC_S)

    cluster.retire(leader)

    assert cluster.world.wait_for(lambda: cluster.leader() is not None, 10.0), (
        cluster.describe_state()
    )
    run.put("after", 300)
    assert "after" in run.stored


def test_four_members_with_slow_disks_elect_a_leader() -> None:
    """Persisting a vote outlasts an election timeout, so candidates must wait longer for votes."""
    run = Run(replace(PATHS["put"], nodes=5))
    cluster = run.cluster
    with capturing_logs(cluster), closing(cluster):
        run.begin()
        leader = cluster.leader()
        assert leader is not None
        for machine in cluster.machines.values():
            machine.sync_range_s = (0.28, 0.32)

        cluster.retire(leader)

        assert cluster.world.wait_for(lambda: cluster.leader() is not None, 30.0)
        run.put("after", 300)
        assert "after" in run.stored
