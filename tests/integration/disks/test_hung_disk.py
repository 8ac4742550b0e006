"""A disk hangs while nobody writes, so its node stays connected and up to date."""

import os
from pathlib import Path

import pytest

from tests.support.cluster.disks import assert_writes_end
from tests.support.cluster.drives import Machine
from tests.support.cluster.nodes import Cluster
from tests.support.cluster.objects import get_settled, make_bucket, put_ok, until
from tests.support.faults.capabilities import needs, run_in_jail
from tests.support.faults.drives import Condition, drive_supply

pytestmark = [needs("ext4"), pytest.mark.long, pytest.mark.timeout(400)]


def hang_an_idle_member(directory, role):
    cluster = Cluster(Path(directory))
    body = os.urandom(100_000)
    with drive_supply(Path(directory, "images"), "ext4") as new_drive:
        drives = {node.name: new_drive() for node in cluster.nodes}
        for node in cluster.nodes:
            drives[node.name].mount(node.data)
        with cluster:
            cluster.start()
            make_bucket(cluster.nodes[0])
            put_ok(cluster.nodes[0], "before", body)
            cluster.wait_in_sync()
            assert_writes_end([node.data for node in cluster.nodes])
            asked, follower, leader = sorted(cluster.nodes, key=lambda node: node.is_leader())
            hung = leader if role == "leader" else follower
            drives[hung.name].set_condition(Condition.HUNG)
            try:
                until(lambda: asked.status()["tolerance"]["catalog"] == 0, "no spare voter", 100)
                put_ok(asked, "during", body)
            finally:
                drives[hung.name].set_condition(Condition.WORKING)
            until(lambda: asked.status()["health"] == "healthy", "the member is back", 60)
            assert get_settled(hung, "during").body == body


@pytest.mark.parametrize("role", ["follower", "leader"])
def test_idle_member_with_a_hung_disk_is_no_spare(tmp_path, role):
    """P27."""
    run_in_jail(hang_an_idle_member, tmp_path, role)


def run_commands_beside_a_hung_drive(directory):
    machine = Machine(Path(directory), 3)
    with drive_supply(machine.directory / "images", "ext4") as new_drive:
        for path in reversed(machine.drives):
            drive = new_drive()
            drive.mount(path)
        with machine.running():
            machine.wait_ready(3)
            for path in filter(Path.is_file, machine.drives[0].iterdir()):
                with path.open("rb") as file:
                    os.fsync(file)
                    os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)
            drive.set_condition(Condition.HUNG)
            try:
                until(lambda: "does not respond" in machine.sos("status").stdout, "a report", 60)
                until(lambda: "unplug it" in machine.sos("doctor").stdout, "advice", 60)
            finally:
                drive.set_condition(Condition.WORKING)


def test_commands_skip_a_hung_drive_of_a_range(tmp_path):
    run_in_jail(run_commands_beside_a_hung_drive, tmp_path)
