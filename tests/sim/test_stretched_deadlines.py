"""Each simulated node stretches its own deadlines: for slow disks, but not for one that hangs."""

import pytest

from sos.base.errors import OutcomeUnknown, Unavailable
from sos.base.limits import COMMIT_S_MAX
from sos.base.timing.slowdown import Slowdown
from sos.catalog.schema.replicas.placement import SetAwayTime
from tests.support.node_sim.scenario import Scenario, filled

PAUSE_S = 2 * COMMIT_S_MAX


@pytest.fixture
def cluster():
    cluster = Scenario(1, nodes=3, threads=True)
    for machine in cluster.machines.values():
        machine.threads.fast_share = 0.0
    with filled(cluster, blob_count=1):
        cluster.world.run_for(5.0)  # The loops of a new cluster still save their TLS state.
        yield cluster


def write(cluster, machine, process):
    """Return the outcome of a write that is made in the core or the gateway, and its duration."""
    command = SetAwayTime(away_s=50)
    gateway = machine.gateways[0]
    if process == "core":
        task = machine.core.loop.create_task(machine.member.propose(command))
    else:
        task = gateway.loop.create_task(gateway.parts.link.propose(command))
    began_s = cluster.world.now
    cluster.wait(task.done)
    return task.exception(), cluster.world.now - began_s


def commit_deadlines_s(machine):
    slowdowns = machine.core.slowdown, machine.gateways[0].parts.link.slowdown
    return [slowdown.disk_stretched(COMMIT_S_MAX) for slowdown in slowdowns]


@pytest.mark.parametrize("process", ["core", "gateway"])
@pytest.mark.parametrize("is_stretching", [True, False])
def test_write_outlasts_a_pause_of_all_disks_only_with_stretched_deadlines(
    cluster, monkeypatch, process, is_stretching
):
    if not is_stretching:
        monkeypatch.setattr(Slowdown, "disk_stretched", Slowdown.stretched)
    leader = cluster.leader()
    term = leader.member.raft.term
    for machine in cluster.machines.values():
        machine.threads.hang(PAUSE_S)

    error, took_s = write(cluster, cluster.follower(), process)

    if is_stretching:
        assert error is None
        assert took_s >= PAUSE_S
        assert leader.member.raft.term == term
    else:
        assert isinstance(error, OutcomeUnknown | Unavailable)
        assert took_s < PAUSE_S


def test_one_node_stretches_its_deadlines_alone_and_only_for_a_while(cluster):
    slow = cluster.follower()
    others = [machine for machine in cluster.machines.values() if machine is not slow]
    slow.threads.hang(4.0)

    error, took_s = write(cluster, cluster.leader(), "gateway")
    cluster.world.run_for(5.0)

    assert (error, took_s < 1.0) == (None, True)
    assert min(commit_deadlines_s(slow)) > 4 * COMMIT_S_MAX
    assert [commit_deadlines_s(machine) for machine in others] == [[COMMIT_S_MAX] * 2] * 2
    cluster.wait(lambda: commit_deadlines_s(slow) == [COMMIT_S_MAX] * 2)
