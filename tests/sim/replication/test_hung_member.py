"""A member whose disk hangs still answers heartbeats, but its replicas and its vote are away."""

import asyncio

import pytest

from sos.catalog.schema.replicas.placement import SetAwayTime
from sos.status.doctor.diagnosis import diagnose
from tests.support.node_sim.scenario import Scenario, filled
from tests.support.node_sim.status import status


@pytest.fixture
def cluster():
    cluster = Scenario(1, nodes=3, threads=True)
    for machine in cluster.machines.values():
        machine.threads.fast_share = 0.0
    with filled(cluster, blob_count=120):
        cluster.world.run_for(5.0)  # The loops of a new cluster still save their TLS state.
        yield cluster


def report_long_call(cluster, machine, seconds):
    """Simulated threads do not measure their calls, as real ones do."""
    began_s = cluster.world.now

    def unfinished_s():
        age_s = cluster.world.now - began_s
        return age_s if age_s < seconds else 0.0

    machine.member.storage.sync_times.waits.unfinished_s = unfinished_s


def hang_follower(cluster, seconds):
    hung = cluster.follower()
    cluster.propose(SetAwayTime(away_s=50))
    hung.threads.hang(seconds)
    report_long_call(cluster, hung, seconds)
    leader = cluster.leader()
    leader.core.loop.create_task(leader.member.propose(SetAwayTime(away_s=45)))
    return hung


def test_status_counts_no_hung_member_as_a_spare(cluster):
    """P27."""
    hung = hang_follower(cluster, 40.0)

    cluster.world.run_for(35.0)

    for machine in set(cluster.machines.values()) - {hung}:
        stated = status(machine)
        assert stated["tolerance"] == {"blobs": 0, "catalog": 0, "zones": None}
        assert not stated["warnings"]
        (finding,) = (one for one in diagnose(stated) if one.what.startswith(hung.name))
        assert "has a stalled disk" in finding.what
    cluster.wait(lambda: status(hung)["health"] == "healthy")


def test_replicas_of_a_hung_member_are_restored_after_the_away_time(cluster):
    before = cluster.holders()
    hung = hang_follower(cluster, 70.0)
    hung.gateways[0].parts.files.read_small = lambda *_, **__: asyncio.sleep(30.0, [])
    node = hung.node_id
    assert any(node in holders for holders in before.values())

    cluster.world.run_for(40.0)
    assert cluster.holders() == before
    cluster.world.run_for(20.0)
    assert all(len(holders - {node}) == 2 for holders in cluster.holders().values())

    cluster.wait(lambda: cluster.holders() == before)


def test_member_that_keeps_up_during_a_long_checkpoint_still_counts(cluster):
    report_long_call(cluster, cluster.follower(), 40.0)

    cluster.world.run_for(35.0)

    assert status(cluster.leader())["tolerance"] == {"blobs": 1, "catalog": 1, "zones": None}
