"""Real nodes on modelled hard disks count a member as a spare only if its disks work (P27)."""

import os
import threading
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path

import pytest
from botocore.exceptions import BotoCoreError, ClientError

from sos.admin.client import send_request
from sos.admin.endpoint import AdminEndpoint
from sos.base.limits import DRAIN_S_MAX
from sos.base.names.node_id import name_of
from sos.cli.helm.rollout import NotYet, Pod, require_may_stop
from tests.support.cluster.drives import WAIT_S, Machine, write
from tests.support.cluster.nodes import ROOT_SECRET_KEY, Cluster
from tests.support.cluster.objects import get_settled, make_bucket, put_ok, until
from tests.support.cluster.operator import run, s3_client
from tests.support.faults.capabilities import needs, run_in_jail
from tests.support.faults.slow_disks import slow_volume_supply

pytestmark = [needs("slow-disks"), pytest.mark.long, pytest.mark.timeout(400)]

FLUSH_S = 0.02
SPIN_UP_S = DRAIN_S_MAX + 4.0
BODY = os.urandom(100_000)


@contextmanager
def hard_disks(directory, paths):
    with slow_volume_supply(Path(directory, "images")) as new_volume:
        yield {path: new_volume(path) for path in paths}


@contextmanager
def hung(*volumes):
    with ExitStack() as stack:
        for volume in volumes:
            stack.enter_context(volume.paused())
        yield
        assert all(volume.held_requests() for volume in volumes)


@contextmanager
def spinning_up(volume, seconds=SPIN_UP_S):
    """Hold the requests of ``volume`` for ``seconds``. Yield an event that is set afterwards."""
    is_up = threading.Event()
    with ExitStack() as stack:
        stack.enter_context(hung(volume))
        timer = threading.Timer(seconds, lambda: (is_up.set(), stack.close()))
        timer.start()
        try:
            yield is_up
        finally:
            timer.join()


@contextmanager
def filled(cluster, paths):
    with hard_disks(cluster.directory, paths) as disks, cluster:
        cluster.start()
        make_bucket(cluster.nodes[0])
        put_ok(cluster.nodes[0], "before", BODY)
        for volume in disks.values():
            volume.set_flush_s(FLUSH_S)
        for node in cluster.nodes:
            wait_for_health(node, "healthy")
        yield disks


def wait_for_health(node, health, seconds=WAIT_S):
    until(lambda: (node.status() or {}).get("health") == health, f"{node.name} {health}", seconds)


def start_a_write(node):
    def create_bucket():
        with suppress(BotoCoreError, ClientError):
            s3_client(node).create_bucket(Bucket="during")

    threading.Thread(target=create_bucket, daemon=True).start()


def endpoint_of(node):
    return AdminEndpoint(host=node.host, port=node.admin_port, secrets=(ROOT_SECRET_KEY,))


def may_stop(asked, member):
    return run(asked, "member", "may-stop", member.name)


def rollout_refusal(asked, member):
    """Return why the chart's job would not replace ``member``, given the voters to ask."""
    pod = Pod(name="pod", uid="", member=member.name, is_outdated=True, is_ready=True)
    try:
        require_may_stop(pod, [endpoint_of(node) for node in asked])
    except NotYet as reason:
        return str(reason)
    return ""


def wait_until_it_may_stop(asked, member):
    until(lambda: may_stop(asked, member).exit_code == 0, f"{member.name} may stop", WAIT_S)


def assert_refused_for(names, output):
    assert "must not stop" in output
    assert f"no evidence that the disks of {', '.join(sorted(names))} work" in output, output


def hang_both_followers(directory):
    cluster = Cluster(Path(directory))
    with filled(cluster, [node.data for node in cluster.nodes]) as disks:
        leader = cluster.leader()
        followers = [node for node in cluster.nodes if node is not leader]
        names = [node.name for node in followers]
        wait_until_it_may_stop(leader, leader)
        assert send_request(endpoint_of(leader), "GET", "/may-stop/n9").status == 404

        def check_reports():
            status = leader.status()
            assert status["health"] == "unavailable"
            assert (status["tolerance"]["blobs"], status["tolerance"]["catalog"]) == (0, 0)
            assert [row["name"] for row in status["members"] if row["in_sync"]] == [leader.name]
            assert_refused_for(names, may_stop(leader, leader).stdout)
            assert_refused_for(names, rollout_refusal([leader], leader))
            doctor = run(leader, "doctor").stdout
            assert f"the disks of {', '.join(names)} are stalled" in doctor, doctor
            assert "survives 1" not in doctor

        with hung(*(disks[node.data] for node in followers)):
            start_a_write(leader)
            until(lambda: leader.status()["tolerance"]["blobs"] == 0, "no spare", 20)
            check_reports()
            until(lambda: leader.status()["quorum_impossible"] == names, "unreachable", 60)
            check_reports()
        wait_until_it_may_stop(leader, leader)
        cluster.stop_node(leader)
        assert get_settled(followers[0], "before").body == BODY


def test_only_working_node_must_not_stop(tmp_path):
    run_in_jail(hang_both_followers, tmp_path)


def hang_the_only_disk(directory):
    cluster = Cluster(Path(directory), count=1)
    (node,) = cluster.nodes
    with filled(cluster, [node.data]) as disks:
        with hung(disks[node.data]):  # No client writes.
            wait_for_health(node, "unavailable", 25)
            assert "are stalled" in run(node, "doctor").stdout
        wait_for_health(node, "healthy")


def test_single_node_with_a_hung_disk_is_unavailable(tmp_path):
    run_in_jail(hang_the_only_disk, tmp_path)


def hang_a_blob_disk(directory):
    cluster = Cluster(Path(directory))
    first, second, third = cluster.nodes
    path = cluster.directory / "blob-disk"
    third.flags += ["--blob-dir", str(path), "--let-disks-sleep", "true"]
    cluster.variables["SOS_TEST_DISK_HUNG_S"] = "5"
    with filled(cluster, [path]) as disks:
        wait_until_it_may_stop(second, first)
        with hung(disks[path]):
            assert second.status()["health"] == "healthy"
            assert_refused_for([third.name], may_stop(second, first).stdout)
            wait_for_health(second, "degraded")


def test_may_stop_finds_a_blob_disk_that_died_asleep_beside_a_working_journal(tmp_path):
    run_in_jail(hang_a_blob_disk, tmp_path)


def wake_and_lose_a_drive(directory):
    machine = Machine(Path(directory), 3)

    def answer():
        return machine.sos("member", "may-stop", "d1").stdout

    with hard_disks(directory, machine.drives) as disks:
        sleeper = disks[machine.drives[2]]
        with machine.running("serve", *machine.drives, "--let-disks-sleep", "true"):
            machine.wait_ready(3)
            write(machine)
            until(lambda: machine.sos("status").stdout.count("last checked") == 3, "checks", WAIT_S)
            until(lambda: "d1 may stop" in answer(), "d1 may stop", WAIT_S)

            with spinning_up(sleeper) as is_up:
                assert "d1 may stop" in answer()
                assert is_up.is_set()

            until(lambda: machine.status()["health"] == "healthy", "health", WAIT_S)
            with hung(sleeper):
                assert_refused_for(["d3"], answer())
                assert machine.status()["tolerance"]["catalog"] == 0

            until(lambda: "d1 may stop" in answer(), "d1 may stop again", WAIT_S)
            with spinning_up(sleeper) as is_up:
                machine.process.terminate()
                machine.process.wait()
                assert is_up.is_set()
        assert "has not closed in time" not in machine.log.read_text()


def test_may_stop_and_a_stop_wait_for_a_sleeping_drive_but_not_for_a_dead_one(tmp_path):
    run_in_jail(wake_and_lose_a_drive, tmp_path)


def wake_the_drive_that_answers(directory):
    machine = Machine(Path(directory), 3)
    with (
        hard_disks(directory, machine.drives) as disks,
        machine.running("serve", *machine.drives, "--let-disks-sleep", "true"),
    ):
        machine.wait_ready(3)
        write(machine)
        answering = name_of(machine.status()["node"])
        other = "d2" if answering == "d1" else "d1"
        until(lambda: machine.sos("member", "may-stop", other).returncode == 0, "may stop", WAIT_S)
        with spinning_up(disks[machine.directory / answering], seconds=25) as is_up:
            answer = machine.sos("member", "may-stop", other)
            assert answer.stdout == f"{other} may stop\n", answer
            assert is_up.is_set()
        assert name_of(machine.status()["node"]) != answering


def test_may_stop_outlasts_the_move_of_the_admin_address_from_a_sleeping_drive(tmp_path):
    run_in_jail(wake_the_drive_that_answers, tmp_path)
