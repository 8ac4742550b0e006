"""Steady writes leave most rounds of reports short, and the status stays prompt."""

import pytest

from sos.catalog.schema.replicas.erasure import SetErasureAge
from sos.cluster.peers.state import REPORT_S
from sos.node.core.leader_tasks import LeaderTasks
from tests.support.node_sim.default_gc import ClusterWithDefaultGc
from tests.support.node_sim.status import status

_INLINE_BYTES = 300
_PHASES_S = (0.0, 0.7, 1.4)  # Spread over the interval between two full rounds.


def write_for(run, seconds):
    world = run.cluster.world
    until_s = world.now + seconds
    while world.now < until_s:
        assert run.put(f"key{world.now}", _INLINE_BYTES).etag


@pytest.fixture
def cluster_type():
    return ClusterWithDefaultGc


@pytest.fixture
def busy(idle):
    write_for(idle, 4.0)
    return idle


def test_writes_alone_make_few_rounds_full(busy, monkeypatch):
    runs = []
    plain = LeaderTasks.run
    monkeypatch.setattr(LeaderTasks, "run", lambda *args: runs.append(plain(*args)))

    write_for(busy, 10.0)

    assert 4 <= len(runs) <= 12  # Of 20 rounds.


def test_status_shows_the_indexes_of_the_last_rounds(busy):
    machines = busy.roles()
    for _ in range(6):
        index = machines[0].member.raft.commit_index

        write_for(busy, 2 * REPORT_S + 0.1)  # A member reports, and the leader sends its table.

        for machine in machines:
            rows = status(machine)["members"]
            assert all(row["in_sync"] and row["applied_index"] >= index for row in rows)


@pytest.mark.parametrize("phase_s", _PHASES_S)
def test_new_setting_reaches_the_gateways_in_the_next_round(busy, phase_s):
    write_for(busy, phase_s)

    busy.ask(lambda cases: cases.sessions.internal().propose(SetErasureAge(after_s=77)))
    write_for(busy, REPORT_S + 0.1)

    for machine in busy.cluster.machines.values():
        assert machine.member.link.state.policy.erasure_after_s == 77, machine.name


@pytest.mark.parametrize("phase_s", _PHASES_S)
def test_full_disk_is_reported_in_the_next_rounds(busy, free_bytes, phase_s):
    leader, follower, _ = busy.roles()
    busy.asked = leader
    write_for(busy, 4.0 + phase_s)

    free_bytes[follower.name] = 0
    write_for(busy, 2 * REPORT_S + 0.2)

    rows = {row["name"]: row for row in status(leader)["members"]}
    assert rows[follower.name]["disk_full"]
