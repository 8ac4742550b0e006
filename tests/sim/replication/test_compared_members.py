"""P27: which events make a leader compare a member's files, and which must not."""

import asyncio
from unittest.mock import Mock

import pytest

from sos.catalog.schema.replicas.placement import SetAwayTime
from sos.workers.inventory.passes import Inventory
from tests.support.node_sim.scenario import Scenario, filled
from tests.support.node_sim.status import status


@pytest.fixture
def cluster(monkeypatch):
    """``walked`` names the members that a leader has had compared. No routine pass helps."""
    walked = set()
    run_now = Inventory.run_now

    async def recorded(self, counts):
        walked.add(self._self_id.partition("@")[0])
        return await run_now(self, counts)

    monkeypatch.setattr(Inventory, "run_now", recorded)
    monkeypatch.setattr(Inventory, "_is_due", lambda *_: False)
    with filled(Scenario(1, nodes=3), blob_count=6) as cluster:
        settle(cluster)
        walked.clear()
        cluster.walked = walked
        yield cluster


def settle(cluster):
    cluster.world.run_for(1.5)
    cluster.wait(cluster.is_whole)
    cluster.world.run_for(1.5)


def blob_of(cluster, machine):
    return next(blob for blob, holders in cluster.holders().items() if machine.node_id in holders)


def lose_file(cluster, machine):
    blob = blob_of(cluster, machine)
    (path,) = machine.durable_files(blob)
    machine.disk.lose_file(path)
    return blob


def file_count(cluster, blob):
    return sum(len(machine.durable_files(blob)) for machine in cluster.machines.values())


def times(cluster):
    return {row["name"]: row["compared_at_ms"] for row in status(cluster.leader())["members"]}


def test_elections_and_clean_restarts_compare_nobody(cluster):
    before = times(cluster)
    assert all(before.values())

    for machines in ([cluster.leader()], list(cluster.machines.values())):
        cluster.stop(*machines)
        for machine in machines:
            machine.start()
        settle(cluster)

    assert not cluster.walked
    assert times(cluster) == before
    assert status(cluster.leader())["health"] == "healthy"


def test_routine_pass_renews_the_time_in_status(cluster, monkeypatch):
    before = times(cluster)

    monkeypatch.setattr(Inventory, "_is_due", lambda *_: True)
    cluster.world.run_for(4.0)

    assert all(at_ms > before[name] for name, at_ms in times(cluster).items())
    assert not cluster.walked


def crash_after_a_clean_start(cluster, machine, monkeypatch):
    cluster.stop(machine)
    machine.start()
    cluster.wait(lambda: machine.member is not None)
    machine.kill()
    machine.start()


def gateway_crash(cluster, machine, monkeypatch):
    machine.kill_gateway(0)


def file_removed_while_stopped(cluster, machine, monkeypatch):
    cluster.stop(machine)
    lose_file(cluster, machine)
    machine.start()


def stop_with_an_unsent_loss(cluster, machine, monkeypatch):
    gateway = machine.gateways[0]
    gateway.loop.call_soon(gateway.parts.notices.lost, lose_file(cluster, machine))
    cluster.stop(machine)
    machine.start()


def overflow(cluster, machine, monkeypatch):
    monkeypatch.setattr("sos.workers.replicas.reports._KEPT_MAX", 0)
    gateway = machine.gateways[0]
    gateway.loop.call_soon(gateway.parts.notices.lost, lose_file(cluster, machine))


def second_start_from_one_mark(cluster, machine, monkeypatch):
    """A restored snapshot of the disk repeats a boot number, and has the mark for it."""
    cluster.stop(machine)
    machine.start()
    settle(cluster)
    assert not cluster.walked
    machine.kill()
    monkeypatch.setattr("sos.cluster.bootstrap.identity.DataDirectory.raise_boot", lambda _: None)
    machine.start()


def snapshot_install(cluster, machine, monkeypatch):
    generation = machine.member.store.generation
    cluster.stop(machine)
    leader = cluster.leader()
    while leader.journal.first_index <= machine.journal.last_index + 1:
        cluster.propose(SetAwayTime(away_s=600))
    machine.start()
    cluster.wait(lambda: machine.member and machine.member.store.generation != generation)


def unreadable_directory(cluster, machine, monkeypatch):
    listing = machine.disk.listing

    def fail(path):
        if path == f"{machine.blobs}/7f":
            raise PermissionError(path)
        return listing(path)

    log = Mock()  # The simulation takes a logged error for a bug.
    monkeypatch.setattr("sos.workers.inventory.passes.log", log)
    with monkeypatch.context() as patch:
        patch.setattr(Inventory, "_is_due", lambda *_: True)
        patch.setattr(machine.disk, "listing", fail)
        cluster.wait(lambda: cluster.walked)
    assert "cannot be listed" in log.error.call_args.kwargs["why"]


@pytest.mark.parametrize(
    "event",
    [
        crash_after_a_clean_start,
        gateway_crash,
        file_removed_while_stopped,
        stop_with_an_unsent_loss,
        overflow,
        second_start_from_one_mark,
        snapshot_install,
        unreadable_directory,
    ],
)
def test_member_that_may_have_lost_files_is_compared(cluster, event, monkeypatch):
    """P27: the member is not trusted, and the others stay trusted."""
    machine = cluster.follower()

    event(cluster, machine, monkeypatch)
    settle(cluster)

    assert cluster.walked == {machine.name}, "P27"
    cluster.wait(lambda: all(file_count(cluster, blob) >= 2 for blob in cluster.holders()))


def test_repair_runs_while_no_comparison_ends(cluster, monkeypatch):
    async def endless(self, counts):
        await asyncio.Event().wait()

    cluster.propose(SetAwayTime(away_s=1))
    monkeypatch.setattr(Inventory, "run_now", endless)
    lost = cluster.leader()
    for machine in cluster.machines.values():
        machine.kill_gateway(0)
    lost.kill()

    cluster.wait(
        lambda: all(len(held - {lost.node_id}) == 2 for held in cluster.holders().values())
    )

    assert not any(times(cluster).values())


def test_removal_finds_a_file_that_vanished_after_the_last_comparison(cluster):
    leaving = cluster.follower()
    blob = blob_of(cluster, leaving)
    staying = [machine for machine in cluster.machines.values() if machine is not leaving]
    for machine in staying:
        for path in machine.durable_files(blob):
            machine.disk.lose_file(path)
    leaving.is_leaving = True

    cluster.change({"action": "remove", "name": leaving.name})

    assert cluster.walked == {machine.name for machine in staying}, "P27"
    assert all(machine.durable_files(blob) for machine in staying)


def test_replacement_finds_that_the_only_other_replica_has_vanished(cluster):
    """The rebuild reads what it relies on, so it needs no comparison of the other members."""
    replaced = cluster.follower()
    blob = blob_of(cluster, replaced)
    replaced.kill()
    for machine in cluster.machines.values():
        for path in machine.durable_files(blob):
            machine.disk.lose_file(path)
    replaced.wipe()
    replaced.start()
    cluster.wait(lambda: status(cluster.leader())["health"] != "healthy")

    def is_reported():
        report = status(cluster.leader())
        assert report["health"] != "healthy"
        return report["damaged_blobs"] == 1

    cluster.wait(is_reported)
