"""Members that their peers refuse because their disks were rolled back.

In these tests the "accuser" is the peer that reports the rollback.
"""

import shutil
from contextlib import closing
from copy import replace
from functools import partial
from typing import Any

import pytest

from sos.catalog.schema.model import AccessKeyId
from sos.net.address import parse_address
from sos.service.services import Services
from sos.status.doctor.diagnosis import diagnose
from sos.status.doctor.findings import Finding
from tests.support.crash.calls import PATHS, Run
from tests.support.node_sim.cluster import ACCESS_KEY, Cluster
from tests.support.node_sim.machine import Machine
from tests.support.node_sim.schedule import capturing_logs

_PATIENCE_S = 60.0


def _begin(cluster: Cluster) -> tuple[Machine, list[Machine]]:
    """Start the cluster, and return the leader and the followers."""
    cluster.start()
    assert cluster.world.wait_for(cluster.is_whole, _PATIENCE_S)
    cluster.world.run_for(2.0)  # until every member knows that the cluster is in sync
    leader = cluster.leader()
    assert leader is not None
    return leader, [one for one in cluster.machines.values() if one is not leader]


def _accuse(accuser: Machine, *others: Machine) -> None:
    """Make ``accuser`` permanently refuse ``others`` as rolled back."""
    assert accuser.core is not None
    for one in others:
        one.may_be_damaged = True  # the node may exit as damaged
        accuser.core.loop.call_soon(accuser.core._transport.refuse_rolled_back, one.node_id)


def _are_rebuilt(machines: list[Machine], before: list[str]) -> bool:
    return all(one.is_up and one.node_id != was for one, was in zip(machines, before, strict=True))


@pytest.mark.parametrize("seed", [1, 2, 3])
@pytest.mark.long
def test_two_rolled_back_members_of_five_are_rebuilt_in_turn(seed: int) -> None:
    """Only one is down at a time, so any third member may fail meanwhile."""
    cluster = Cluster(seed, nodes=5)
    try:
        with capturing_logs(cluster):
            _, (accuser, *old, other) = _begin(cluster)
            old = old[:2]
            before = [one.node_id for one in old]
            _accuse(accuser, *old)
            cluster.keep_up(lambda: 0.3)
            for _ in range(120):
                cluster.world.run_for(0.5)
                assert sum(one.is_up for one in cluster.machines.values()) >= 4
                if _are_rebuilt(old, before) and cluster.is_whole():
                    break
            assert _are_rebuilt(old, before)
            other.kill()
            assert cluster.world.wait_for(cluster.is_whole, _PATIENCE_S), cluster.describe_state()
            cluster.watch.check()
    finally:
        cluster.close()


@pytest.mark.parametrize("seed", [1, 2, 3])
def test_needed_rolled_back_member_stays_up_while_the_leader_is_down(seed: int) -> None:
    """The accuser, which lacks blobs, stops too. The two members that were serving continue."""
    cluster = Cluster(seed)
    try:
        with capturing_logs(cluster):
            leader, (accuser, old) = _begin(cluster)
            accuser.kill_gateway(0)
            _accuse(accuser, old)
            cluster.world.run_for(0.9)
            leader.kill()
            cluster.world.run_for(3.0)
            accuser.kill()
            cluster.world.run_for(30.0)
            leader.start()
            assert cluster.world.wait_for(lambda: cluster.leader() is not None, 20.0)
            assert old.is_up
            cluster.watch.check()
    finally:
        cluster.close()


@pytest.mark.parametrize("seed", [1, 2])
def test_rolled_back_leader_hands_over_and_is_rebuilt(seed: int) -> None:
    """Otherwise the member that refuses the leader could never rejoin."""
    cluster = Cluster(seed)
    try:
        with capturing_logs(cluster):
            leader, (accuser, _) = _begin(cluster)
            before = [leader.node_id]
            _accuse(accuser, leader)
            cluster.keep_up(lambda: 0.3)
            assert cluster.world.wait_for(lambda: _are_rebuilt([leader], before), _PATIENCE_S)
            assert cluster.world.wait_for(cluster.is_whole, _PATIENCE_S), cluster.describe_state()
            cluster.watch.check()
    finally:
        cluster.close()


def _create(name: str, cases: Services) -> Any:
    return cases.buckets.create(cases.sessions.internal(), AccessKeyId(ACCESS_KEY), name)


def _append_uncommitted(cluster: Cluster, leader: Machine, count: int) -> None:
    """Leave ``leader`` with ``count`` entries that no other member has, and stop all nodes."""
    cluster.world.run_for(1.0)
    cluster.streams.cut |= {(leader.name, name) for name in cluster.machines if name != leader.name}
    for number in range(count):
        cluster.call(partial(_create, f"tail-{number}"), leader.gateways[0])
        cluster.world.run_for(0.01)
    for machine in cluster.machines.values():
        machine.kill()  # otherwise the frames in flight would still arrive
    cluster.streams.cut.clear()


@pytest.mark.parametrize(("starts", "tail"), [(0, 0), (2, 0), (0, 40)])
@pytest.mark.parametrize("seed", [1, 2, 3])
def test_rolled_back_node_does_not_vote_while_a_peer_reports_the_rollback(
    seed: int, starts: int, tail: int
) -> None:
    """P1, P16: a rolled-back member does not elect a member that never had the write.

    The only member that still has the write can reach only the rolled-back one.

    - ``starts``: restarts of the rolled-back member since its disk snapshot. With any, it is
      refused by its boot number.
    - ``tail``: uncommitted writes that give the longest log to the member without the write.
    """
    run = Run(PATHS["put"], seed)
    cluster, world = run.cluster, run.cluster.world
    with capturing_logs(cluster), closing(cluster):
        run.begin()
        run.until(cluster.is_whole)
        behind = cluster.leader()
        assert behind is not None
        knowing, old = (one for one in cluster.machines.values() if one is not behind)
        data = old.config.node.data
        _append_uncommitted(cluster, behind, tail)
        knowing.start()
        snapshot = old.disk.clone()
        shutil.copytree(data, f"{data}.snapshot")
        for _ in range(1 + starts):
            old.kill()
            old.start()
            world.run_for(3.0)
        run.put("known to two", 100)
        assert run.stored
        world.run_for(1.0)
        old.wipe()
        shutil.rmtree(data)
        shutil.move(f"{data}.snapshot", data)
        old.disk, old.may_be_damaged, cluster.watch.is_static = snapshot, True, False
        world.run_for(3.0)
        cluster.streams.cut |= {(knowing.name, behind.name), (behind.name, knowing.name)}

        behind.start()
        world.run_for(2.0)
        old.start()
        world.run_for(0.3)  # the nodes have connected, and no election is due yet
        assert knowing.core is not None
        knowing.core.loop.pause()  # so that the others request votes first
        world.run_for(1.5)

        cluster.heal()
        cluster.keep_up(lambda: 0.3)
        run.until(cluster.is_whole)
        run.check()


def test_accuser_at_a_new_address_is_heard_continuously() -> None:
    """The accused node's seed list has the accuser's old address, where no node refuses it."""
    cluster = Cluster(1)
    with capturing_logs(cluster), closing(cluster):
        _, (accuser, old) = _begin(cluster)
        gone = "10.0.0.99:9300"
        cluster.streams.listen(accuser.name, gone).close()
        seeds = tuple(
            replace(seed, address=parse_address(gone)) if seed.name == accuser.name else seed
            for seed in old.config.node.seeds
        )
        old.kill()
        old.config = replace(old.config, node=replace(old.config.node, seeds=seeds))
        old.start()
        cluster.world.run_for(6.0)

        _accuse(accuser, old)

        assert cluster.world.wait_for(lambda: not old.is_up, 20.0)


@pytest.mark.parametrize(("seed", "runs"), [(1, False), (11, True), (23, True), (24, True)])
def test_removed_accuser_cannot_stop_a_remaining_member(seed: int, runs: bool) -> None:
    """The effective member list drops the accuser before the catalog does.

    In that interval its report must not stop one of the two remaining members.
    """
    run = Run(PATHS["put"], seed)
    cluster = run.cluster
    with capturing_logs(cluster), closing(cluster):
        run.begin()
        run.until(cluster.is_whole)
        _, accuser, old = run.roles()
        before = old.node_id
        cluster.watch.is_static = False
        accuser.kill_gateway(0)  # so that the accused member is needed
        _accuse(accuser, old)
        cluster.world.run_for(0.3 + seed * 0.05 if runs else 0.9)
        if not runs:
            cluster.retire(accuser)

        said = cluster.change({"action": "remove", "name": accuser.name}, 30.0)
        cluster.world.run_for(5.0)

        assert (said["state"], old.is_up, old.node_id) == ("done", True, before)


def _restore_removed(cluster: Cluster) -> tuple[Machine, list[Machine]]:
    """Remove two of three members, stop the third, and start the two from earlier backups.

    Return the stopped member and the two removed ones, which are serving.
    """
    only, removed = _begin(cluster)
    cluster.watch.is_static = False
    backups = []
    for one in removed:
        one.kill()
        backups.append(one.disk.clone())
        shutil.copytree(one.config.node.data, cluster.home / f"{one.name}.backup")
        one.start()
    assert cluster.world.wait_for(cluster.is_whole, _PATIENCE_S)
    for one in removed:
        assert cluster.change({"action": "remove", "name": one.name})["state"] == "done"
    only.kill()
    only.config = cluster.config_at(only.name, only.config.node.listen.host)
    for one, backup in zip(removed, backups, strict=True):
        one.wipe()
        shutil.rmtree(one.config.node.data)
        shutil.move(cluster.home / f"{one.name}.backup", one.config.node.data)
        one.disk = backup
        one.start()
    assert cluster.world.wait_for(lambda: len(cluster.serving()) == 2, _PATIENCE_S)
    return only, removed


def _doctor(cluster: Cluster, machine: Machine) -> list[Finding]:
    core, found = machine.core, []
    assert core is not None

    async def ask() -> None:
        found.append(diagnose(await core.status()))

    core.loop.call_soon(lambda: core.loop.create_task(ask()))
    assert cluster.world.wait_for(lambda: bool(found), _PATIENCE_S)
    return found[0]


def test_removed_members_restored_from_backups_are_reported_as_a_second_cluster() -> None:
    """Neither side exits, so the doctor must not advise waiting or call the real member removed."""
    cluster = Cluster(1)
    with capturing_logs(cluster), closing(cluster):
        only, removed = _restore_removed(cluster)

        only.start()
        cluster.world.run_for(10.0)

        assert len(cluster.serving()) == 3
        for one in removed:
            assert "two clusters" in _doctor(cluster, one)[0].do
        reported = [finding.what.partition(": ")[2] for finding in _doctor(cluster, only)]
        assert reported == 2 * ["a node answers there that was removed from the cluster: stop it"]


def test_refused_only_member_is_not_declared_stale_for_certain() -> None:
    """Its peers may run from backups. Then it alone has the writes that it acknowledged since."""
    cluster = Cluster(1)
    with capturing_logs(cluster), closing(cluster):
        only, (first, _) = _restore_removed(cluster)
        cluster.add("n4", "10.0.0.4").start()
        change = {"action": "replace", "name": only.name, "new": "n4", "address": "10.0.0.4:9300"}
        assert cluster.change(change)["state"] == "done"
        first.wipe()
        first.start()
        assert cluster.world.wait_for(lambda: len(cluster.serving()) == 3, _PATIENCE_S)
        cluster.world.run_for(15.0)

        only.start()

        assert cluster.world.wait_for(lambda: not only.is_up, _PATIENCE_S)
        said = str(cluster.watch.violations[-1])
        assert f"{only.name} ended with 77" in said
        assert "or the others run from backups" in said
        for one in cluster.machines.values():
            one.kill()
        only.start()
        assert cluster.world.wait_for(lambda: len(cluster.serving()) == 1, _PATIENCE_S)
