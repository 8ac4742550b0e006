"""A member stops counting as a spare within seconds when a ``--blob-dir`` disk hangs (P27)."""

from math import inf

import pytest

from sos.status.doctor.diagnosis import diagnose
from tests.support.node_sim.blob_disks import simulating_blob_disks
from tests.support.node_sim.scenario import Scenario, filled, followers
from tests.support.node_sim.status import ONE_SPARE, status


@pytest.fixture
def cluster():
    cluster = Scenario(1, nodes=3, threads=True, disks=2)
    with simulating_blob_disks(cluster), filled(cluster, blob_count=12):
        cluster.world.run_for(30.0)
        yield cluster


def test_hung_blob_disks_leave_no_spare_until_they_respond(cluster):
    leader = cluster.leader()
    devices = [machine.devices[1] for machine in followers(cluster)]
    for device in devices:
        device.die(returns_errors=False)

    cluster.world.run_for(13.0)

    for machine in cluster.machines.values():
        stated = status(machine)
        assert stated["health"] == "degraded"  # The journals still work.
        assert stated["tolerance"]["blobs"] == 0
        assert [row["name"] for row in stated["members"] if row["in_sync"]] == [leader.name]
        found = [finding.what for finding in diagnose(stated)]
        for device in devices:
            assert any(f"has a stalled disk, {device.path} " in what for what in found)
    for device in devices:
        device.repair()
    cluster.wait(lambda: status(leader)["health"] == "healthy")
    assert status(leader)["tolerance"] == ONE_SPARE


def test_slow_blob_disk_that_progresses_stays_a_spare(cluster):
    """Its calls take 3 s at first, and then longer than a fast disk may stay silent."""
    device = followers(cluster)[0].devices[1]
    for call_s in (3.0, 6.0, 9.0):
        device.die(returns_errors=False)
        assert cluster.world.wait_for(lambda: device.first_call_at_s < inf, 10.0)
        while cluster.world.now < device.first_call_at_s + call_s:
            cluster.world.run_for(0.25)
            assert status(cluster.leader())["health"] == "healthy"
        device.repair()
        cluster.world.run_for(0.25)
