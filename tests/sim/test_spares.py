"""A member counts as a spare only on evidence that its disk works (P27)."""

from contextlib import contextmanager

import pytest

from sos.base.disk_health import HUNG_S
from sos.catalog.schema.replicas.placement import SetAwayTime
from sos.cluster.may_stop import StopChecks
from sos.status.doctor.diagnosis import diagnose
from sos.status.doctor.findings import Severity
from tests.support.node_sim.scenario import Scenario, filled, followers
from tests.support.node_sim.status import ONE_SPARE, ask_core, status

NO_SPARE = {"blobs": 0, "catalog": 0, "zones": None}


@contextmanager
def running(nodes=3, seed=1, **choices):
    cluster = Scenario(seed, nodes=nodes, threads=True, **choices)
    for machine in cluster.machines.values():
        machine.threads.fast_share = 0.0
    with filled(cluster, blob_count=12):
        cluster.world.run_for(30.0)  # A new cluster still saves its TLS state and GC watermark.
        yield cluster


@pytest.fixture
def cluster():
    with running() as cluster:
        yield cluster


def hang(cluster, machine, seconds):
    """Hang the disk, and report the age of its calls, as real threads do."""
    began_s = {}

    def unfinished_s():
        calls = [worker.call for worker in machine.threads.workers.values()]
        times = [began_s.setdefault(call, cluster.world.now) for call in calls if not call.done()]
        return cluster.world.now - min(times, default=cluster.world.now)

    machine.threads.hang(seconds)
    machine.member.storage.sync_times.waits.unfinished_s = unfinished_s


def start_a_write(cluster):
    leader = cluster.leader()
    cluster.call(
        lambda cases: cases.sessions.internal().propose(SetAwayTime(away_s=900)), leader.gateways[0]
    )


def may_stop(cluster, name, asked):
    """Return the reasons of the node ``asked``, and the seconds that its answer took."""
    began_s = cluster.world.now
    task = asked.core.loop.create_task(asked.core._admin_backend.reasons_not_to_stop(name))
    assert cluster.world.wait_for(task.done, 3 * HUNG_S)
    return task.result(), cluster.world.now - began_s


def test_may_stop_repeats_a_request_that_a_restart_has_lost(cluster):
    leader, (restarted, other) = cluster.leader(), followers(cluster)
    restarted.kill(power=True)
    cluster.world.at(0.5, restarted.start)

    reasons, took_s = may_stop(cluster, other.name, leader)

    assert not reasons
    assert 0.5 < took_s < HUNG_S / 2


@pytest.mark.parametrize("after_s", [8.0, 40.0])
def test_hung_majority_leaves_no_spare(cluster, after_s):
    """P27."""
    leader, hung = cluster.leader(), followers(cluster)
    for machine in hung:
        hang(cluster, machine, 50.0)
    start_a_write(cluster)

    cluster.world.run_for(after_s)

    names = ", ".join(machine.name for machine in hung)
    for machine in cluster.machines.values():
        stated = status(machine)
        assert (stated["health"], stated["tolerance"]) == ("unavailable", NO_SPARE)
        assert [row["name"] for row in stated["members"] if row["in_sync"]] == [leader.name]
        findings = diagnose(stated)
        assert findings[0].severity is Severity.BROKEN
        assert f"the disks of {names} are stalled" in findings[0].what
        assert not any("sos recover" in finding.do for finding in findings)
        reasons, took_s = may_stop(cluster, leader.name, machine)
        assert reasons[-1] == f"there is no evidence that the disks of {names} work"
        assert took_s < 1.0
    cluster.wait(lambda: status(leader)["health"] == "healthy")
    assert status(leader)["tolerance"] == ONE_SPARE


@pytest.mark.parametrize("nodes", [2, 3])
def test_cluster_whose_disks_all_hang_is_unavailable(nodes):
    with running(nodes) as cluster:
        for machine in cluster.machines.values():
            hang(cluster, machine, 20.0)
        start_a_write(cluster)

        cluster.world.run_for(8.0)

        for machine in cluster.machines.values():
            stated = status(machine)
            assert (stated["health"], stated["tolerance"]) == ("unavailable", NO_SPARE)
        cluster.wait(lambda: status(machine)["health"] == "healthy")


@pytest.mark.parametrize("role", ["leader", "follower"])
def test_one_hung_disk_lowers_the_tolerance_within_seconds(cluster, role):
    asked, follower = followers(cluster)
    hang(cluster, cluster.leader() if role == "leader" else follower, 20.0)
    start_a_write(cluster)

    cluster.world.run_for(9.0)

    stated = status(asked)
    assert (stated["health"], stated["tolerance"]) == ("degraded", NO_SPARE)


def test_may_stop_finds_a_hung_disk_that_no_status_shows(cluster):
    """P27."""
    leader, (asked, hung) = cluster.leader(), followers(cluster)
    hang(cluster, hung, 100.0)
    assert status(asked)["tolerance"] == ONE_SPARE

    reasons, took_s = may_stop(cluster, leader.name, asked)

    assert f"there is no evidence that the disks of {hung.name} work" in reasons, "P27"
    assert took_s < HUNG_S + 2.0


def test_may_stop_names_a_drive_whose_node_exits_at_the_test_write_at_once(cluster):
    asked, (other, failed) = cluster.leader(), followers(cluster)

    async def status_with_drive():
        drive = {
            "name": failed.name,
            "path": "/mnt",
            "state": "ok" if failed.is_up else "io_errors",
        }
        return await asked.core.status() | {"drives": [drive]}

    hang(cluster, failed, 100.0)
    cluster.world.at(1.0, failed.kill)
    checks = StopChecks(asked.member, status_with_drive)

    answers = ask_core(asked, lambda _: checks.reasons_not_to_stop(other.name))

    assert cluster.world.wait_for(lambda: answers, HUNG_S / 3)
    assert f"there is no evidence that the disks of {failed.name} work" in answers[0]


def test_may_stop_names_only_the_hung_disks_of_an_idle_majority():
    with running(5) as cluster:
        leader, (asked, *hung) = cluster.leader(), followers(cluster)
        for machine in hung:
            hang(cluster, machine, 100.0)

        reasons, took_s = may_stop(cluster, leader.name, asked)

        names = ", ".join(machine.name for machine in hung)
        assert f"there is no evidence that the disks of {names} work" in reasons
        assert took_s < HUNG_S + 2.0


def test_member_whose_own_disk_hangs_may_stop_at_once(cluster):
    asked, hung = followers(cluster)
    hang(cluster, hung, 100.0)

    reasons, took_s = may_stop(cluster, hung.name, asked)

    assert reasons == []
    assert took_s < 3.0


def test_may_stop_waits_for_a_slow_disk(cluster):
    asked, slow = followers(cluster)
    hang(cluster, slow, 20.0)

    reasons, took_s = may_stop(cluster, cluster.leader().name, asked)

    assert reasons == []
    assert took_s > 20.0


@pytest.mark.parametrize("sync_range_s", [(0.1, 0.3), (0.3, 0.6)])
def test_slow_disks_under_steady_writes_stay_spares(cluster, sync_range_s):
    for machine in cluster.machines.values():
        machine.sync_range_s = sync_range_s
        hang(cluster, machine, 0.0)

    def write_and_look():
        start_a_write(cluster)
        statuses.append(status(cluster.leader()))
        cluster.world.at(0.2, write_and_look)

    statuses = []
    write_and_look()
    cluster.world.run_for(35.0)

    assert {stated["tolerance"]["catalog"] for stated in statuses} == {1}
    # The first 10 s are left out, in which the nodes learn that their disks have become slow.
    assert {stated["health"] for stated in statuses[50:]} == {"healthy"}
    assert may_stop(cluster, "n1", cluster.leader())[0] == []


def test_many_questions_share_their_log_entries(cluster):
    asked = cluster.leader()
    backend, before = asked.core._admin_backend, asked.member.raft.commit_index

    tasks = [asked.core.loop.create_task(backend.reasons_not_to_stop("n1")) for _ in range(100)]
    cluster.wait(lambda: all(task.done() for task in tasks))

    assert not any(task.result() for task in tasks)
    assert asked.member.raft.commit_index - before == 1
