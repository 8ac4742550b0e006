"""An idle core does little, and still reacts promptly."""

from collections import Counter

import pytest

from sos.base.limits import ELECTION_S_MIN
from sos.node.core.leader_tasks import LeaderTasks
from sos.raft.transport.connection import NodeConnection
from tests.support.crash.calls import Run
from tests.support.node_sim.cluster import Cluster
from tests.support.node_sim.default_gc import ClusterWithDefaultGc
from tests.support.node_sim.loop import SimLoop
from tests.support.node_sim.status import status

IDLE_S = 20


@pytest.fixture
def cluster_type() -> type[Cluster]:
    return ClusterWithDefaultGc


def test_idle_cores_seldom_wake_and_send_little(idle: Run, monkeypatch: pytest.MonkeyPatch) -> None:
    machines, calls = idle.roles(), Counter[tuple[str, object]]()

    def count(owner: type, name: str) -> None:
        method = getattr(owner, name)

        def counted(self, *args):
            calls[name, self] += 1
            return method(self, *args)

        monkeypatch.setattr(owner, name, counted)

    def per_s(name: str) -> float:
        return sum(number for (called, _), number in calls.items() if called == name) / IDLE_S

    count(SimLoop, "_turn")
    count(NodeConnection, "send")
    count(LeaderTasks, "run")

    idle.cluster.world.run_for(IDLE_S)

    iterations_s = sum(calls["_turn", one.loops()[0]] for one in machines) / IDLE_S
    assert 0 < iterations_s < 110
    assert 0 < per_s("send") < 80
    assert 0 < per_s("run") < 1.4


def test_idle_members_stay_in_sync_without_a_new_entry(idle: Run) -> None:
    machines = idle.roles()
    log_end = machines[0].member.raft.log_end

    for _ in range(30):
        idle.cluster.world.run_for(0.33)
        for machine in machines:
            rows = status(machine)["members"]
            assert [bool(row["in_sync"] and row["storage"]) for row in rows] == [True] * 3
            assert machine.member.consensus.cluster_clock.majority_time_ms() is not None
            assert machine.member.raft.log_end == log_end


@pytest.mark.parametrize("phase_s", [0.0, 0.7, 1.4])
def test_set_clock_of_an_idle_member_is_reported_in_the_next_round(
    idle: Run, phase_s: float
) -> None:
    leader, follower, _ = idle.roles()
    idle.cluster.world.run_for(phase_s)
    before_ms = leader.member.peers.clock_ms(follower.member.node)

    follower.set_wall_clock(3_600_000)
    idle.cluster.world.run_for(0.6)

    assert leader.member.peers.clock_ms(follower.member.node) > before_ms + 3_000_000


def test_killed_idle_leader_is_replaced_before_an_election_timeout(idle: Run) -> None:
    idle.roles()[0].kill()

    idle.cluster.world.run_for(0.6 * ELECTION_S_MIN)

    assert idle.cluster.leader() is not None
