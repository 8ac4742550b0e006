"""Repair and rebalancing on five simulated nodes with two replicas of each blob."""

import asyncio
from contextlib import closing
from copy import replace

import pytest

from sos.base.limits import UNLINK_DELAY_S
from sos.blob.store.layout import blob_path
from sos.catalog.placement import Placement
from sos.catalog.schema.commands import RaiseGcWatermark
from sos.catalog.schema.replicas.placement import RecordRebalance, SetAwayTime
from sos.workers.resync.protocol import Outcomes, Pulled
from sos.workers.resync.pull import Puller
from tests.support.node_sim.scenario import KEY, Scenario, filled
from tests.support.node_sim.schedule import capturing_logs
from tests.support.node_sim.status import status
from tests.support.node_sim.workloads.clients import BUCKET


class WithRealUnlinkDelay(Scenario):
    def configured(self, config):
        config = super().configured(config)
        return replace(config, test=replace(config.test, unlink_delay_s=UNLINK_DELAY_S))


@pytest.fixture
def cluster_type():
    return Scenario


@pytest.fixture
def cluster(cluster_type):
    with filled(cluster_type(1, nodes=5), blob_count=40) as cluster:
        yield cluster


def test_repair_waits_for_the_away_time_and_changes_only_affected_blobs(cluster):
    lost, before, last_pass = cluster.follower(), cluster.holders(), cluster.rebalance_pass()
    node = lost.node_id
    cluster.propose(SetAwayTime(away_s=6))
    lost.kill()

    cluster.world.wait_for(lambda: False, 4.0)
    assert cluster.holders() == before
    cluster.wait(lambda: all(len(each - {node}) == 2 for each in cluster.holders().values()))

    after = cluster.holders()
    assert all(after[blob] == holders for blob, holders in before.items() if node not in holders)
    assert len(set().union(*(after[blob] - before[blob] for blob in before))) == 4
    assert cluster.rebalance_pass() == last_pass

    lost.start()
    cluster.wait(lambda: cluster.holders() == before)


@pytest.mark.parametrize("cluster_type", [WithRealUnlinkDelay])
def test_repair_right_after_a_join_takes_dropped_replicas_back_at_once(cluster):
    world, before = cluster.world, cluster.holders()
    cluster.propose(SetAwayTime(away_s=1))
    new = cluster.add("n6", "10.0.0.6")
    new.start()
    cluster.change({"action": "add", "name": "n6", "address": str(new.config.node.address)})
    assert any(before[blob] - holders for blob, holders in cluster.holders().items())
    node, failures = new.node_id, world.counts["core.resync.failed"]

    new.kill()
    cluster.wait(lambda: cluster.watch.policy.node("n6").is_out)
    out_at = world.now
    cluster.wait(lambda: all(len(each - {node}) >= 2 for each in cluster.holders().values()))

    assert world.now - out_at < UNLINK_DELAY_S / 4
    assert world.counts["core.resync.failed"] == failures
    world.run_for(UNLINK_DELAY_S + 2)  # The watch fails if a listed replica is unlinked.
    assert {blob: each - {node} for blob, each in cluster.holders().items()} == before


def test_new_leader_continues_the_pass_from_its_position(cluster):
    # The blobs that this test skips must be too old for the search for substitutes.
    cluster.propose(RaiseGcWatermark(watermark_index=cluster.leader().member.raft.applied_index))
    away, before = cluster.follower(), cluster.holders()
    away.kill()
    new = cluster.add("n6", "10.0.0.6")
    new.start()
    added = cluster.change({"action": "add", "name": "n6", "address": str(new.config.node.address)})
    assert f"waiting for {away.name}, which cannot be reached" in added["reason"]
    middle = sorted(before)[len(before) // 2]
    cluster.propose(RecordRebalance(state=replace(cluster.rebalance_pass(), after=middle)))

    old = cluster.leader()
    old.member.raft.transfer_leadership()
    cluster.wait(lambda: cluster.leader() not in (None, old))
    away.start()
    cluster.wait(lambda: cluster.rebalance_pass().after is None)

    placement = Placement(cluster.watch.policy, cluster.watch.members)
    expected = {blob: set(placement.targets(blob)) for blob in before if blob > middle}
    assert cluster.holders() == before | expected != before


def test_replacing_a_dead_member_restores_its_replicas_first(cluster):
    dead = cluster.follower()
    node = dead.node_id
    cluster.retire(dead)
    new = cluster.add("n6", "10.0.0.6")
    new.start()
    address = str(new.config.node.address)

    said = cluster.change({"action": "replace", "name": dead.name, "new": "n6", "address": address})

    assert said["state"] == "done", said
    assert all(len(holders - {node}) >= 2 for holders in cluster.holders().values())


def test_blob_without_any_replica_is_retried_with_back_off(cluster):
    blob, holders = next(iter(cluster.holders().items()))
    for machine in cluster.machines.values():
        if machine.node_id in holders:
            cluster.watch.note_damage(machine, blob)
            machine.disk.lose_file(blob_path(machine.blobs, blob))
            machine.kill_gateway(0)  # A new gateway triggers an inventory comparison.
    cluster.wait(lambda: not cluster.holders()[blob] and cluster.progress() is not None)

    assert cluster.entries_within(30.0) < 15
    assert f"blob {blob.hex()} could not be copied" in cluster.progress().last_error


def test_substitutes_hand_their_replicas_to_the_member_that_returns(cluster):
    """The member was the leader, so its successor does not know when the outage began."""
    away = cluster.leader()
    node = away.node_id
    away.kill()
    cluster.wait(lambda: cluster.leader() is not None)
    for number in range(40, 70):  # With fewer blobs, none may have that member as a target.
        cluster.put(number)
    placement = Placement(cluster.watch.policy, cluster.watch.members)
    expected = {blob: set(placement.targets(blob)) for blob in cluster.holders()}
    assert any(node in expected[blob] - holders for blob, holders in cluster.holders().items())

    away.start()

    cluster.wait(lambda: cluster.holders() == expected)


def test_stuck_member_blocks_no_repair_and_others_take_its_share(cluster, monkeypatch):
    lost, stuck, *_ = (one for one in cluster.machines.values() if one is not cluster.leader())
    node, pull = lost.node_id, Puller.pull

    async def hang_on_one_member(puller, blobs, **options):
        if puller._self_id == stuck.node_id:
            await asyncio.Event().wait()
        async for page in pull(puller, blobs, **options):
            yield page

    def short_count():
        return sum(len(holders - {node}) < 2 for holders in cluster.holders().values())

    monkeypatch.setattr(Puller, "pull", hang_on_one_member)
    monkeypatch.setattr("sos.cluster.schedulers.resync._STUCK_S", 4.0)
    cluster.propose(SetAwayTime(away_s=1))
    affected_count = short_count()
    lost.kill()

    cluster.wait(lambda: short_count() < affected_count)
    cluster.world.run_for(2.0)
    assert 0 < short_count() < affected_count / 2
    cluster.wait(lambda: not short_count())


def test_status_is_degraded_until_blobs_are_in_both_zones(monkeypatch):
    cluster = Scenario(1, nodes=3, zones=2)
    alone = cluster.machines["n2"]

    async def failing_pull(_, blobs, **__):
        yield Outcomes([Pulled(blob, is_here=False) for blob in blobs])

    def all_report(health, blobs):
        return cluster.is_whole() and all(
            (now["health"], now["replication"]["blobs_short_of_zones"]) == (health, blobs)
            and all(row["in_sync"] for row in now["members"])
            for now in map(status, cluster.machines.values())
        )

    with closing(cluster), capturing_logs(cluster):
        cluster.start()
        cluster.set_replicas(2)
        cluster.wait(lambda: all_report("healthy", 0))
        cluster.ask(lambda cases, session: cases.buckets.create(session, KEY, BUCKET))
        alone.kill()
        cluster.wait(lambda: cluster.leader() is not None)
        cluster.put(1)
        with monkeypatch.context() as without_repair:
            without_repair.setattr(Puller, "pull", failing_pull)
            alone.start()
            cluster.wait(lambda: all_report("degraded", 1))
        cluster.wait(lambda: all_report("healthy", 0))
