"""Messages that are older than the state of their receiver."""

from typing import Any

import pytest

from sos.catalog.schema.model import AccessKeyId, StoredHeaders
from sos.service.objects.requests import ObjectRef, PutRequest
from tests.support.node_sim.cluster import ACCESS_KEY, Cluster
from tests.support.node_sim.machine import Machine
from tests.support.node_sim.schedule import capturing_logs
from tests.support.node_sim.workloads.clients import BUCKET, Body, body_of

_PATIENCE_S = 60.0


def _put(cluster: Cluster, number: int, at: Machine | None = None) -> list[Any]:
    key = ObjectRef(access_key=AccessKeyId(ACCESS_KEY), bucket=BUCKET, key=f"k{number}")
    request = PutRequest(target=key, headers=StoredHeaders(content_type="a/b"))
    body = Body(body_of(1, 100), 0.0, declares_length=True)
    gateway = None if at is None else next(iter(at.gateways.values()))
    return cluster.call(
        lambda cases: cases.objects.put(cases.sessions.internal(), request, body), gateway
    )


def _is_fetching(machine: Machine) -> bool:
    return machine.member is not None and machine.member.storage.snapshots.is_running


def _leads(machine: Machine) -> bool:
    return machine.member is not None and machine.member.raft.is_leader


@pytest.mark.parametrize("seed", [1, 2, 3])
def test_leader_with_delayed_messages_is_not_taken_for_rolled_back(seed: int) -> None:
    """P11: a member installs the old leader's snapshot, and hears from the new leader late."""
    cluster = Cluster(seed)
    world = cluster.world
    try:
        with capturing_logs(cluster):
            cluster.start()
            assert world.wait_for(cluster.is_whole, _PATIENCE_S)
            made = cluster.call(
                lambda cases: cases.buckets.create(
                    cases.sessions.internal(), AccessKeyId(ACCESS_KEY), BUCKET
                )
            )
            assert world.wait_for(lambda: bool(made), _PATIENCE_S)
            old = cluster.leader()
            assert old is not None
            new, late = (one for one in cluster.machines.values() if one is not old)
            late.kill()
            for number in range(150):  # more than the log retains
                answers = _put(cluster, number)
                assert world.wait_for(lambda answers=answers: bool(answers), _PATIENCE_S)
            late.start()
            assert world.wait_for(lambda: _is_fetching(late), 20.0, 0.0005)
            assert old.member is not None
            # As in an upgrade, the leader hands over, stops and restarts.
            old.member.raft.transfer_leadership(new.node_id)
            assert world.wait_for(lambda: _leads(new), 5.0, 0.0005)
            old.kill()
            world.at(0.3, old.start)
            lossy = (new.name, late.name)
            cluster.streams.cut.add(lossy)
            for number in range(30):
                _put(cluster, 1000 + number, new)
                world.run_for(0.02)
            cluster.streams.heal_pairs({lossy})  # the delayed messages arrive now

            assert world.wait_for(cluster.is_whole, _PATIENCE_S), cluster.describe_state()
            cluster.watch.check()
    finally:
        cluster.close()
