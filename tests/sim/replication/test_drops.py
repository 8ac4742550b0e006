"""Dropping replicas on simulated nodes: readers, holds, restarts and the full comparison."""

import asyncio
import sys

import pytest

from sos.base.limits import MIB
from sos.blob.store.layout import blob_path
from sos.catalog.placement import Placement
from sos.catalog.rules.replicas.placement import placement_policy
from sos.catalog.schema.commands import BeginHold, EndHold
from sos.catalog.schema.replicas.placement import SetNodeOut, SetReplicas
from sos.catalog.store.reading.drops import list_dropped
from sos.workers.replicas.replica_drop import ReplicaDropper, Surplus

_HOLD = b"h" * 16
_SEVERAL_DELAYS_S = 15.0


class Scene:
    """One blob of two blocks on three nodes."""

    def __init__(self, run):
        self.run, self.cluster = run, run.cluster
        self.machines = list(run.cluster.machines.values())
        run.put("key", MIB + 1)
        run.until(self.cluster.is_whole)
        (self.record,) = self.look(lambda view: view.blobs())
        self.blob = self.record.blob

    def look(self, query):
        self.run.until(lambda: self.cluster.leader() is not None)
        with self.cluster.leader().store.view() as view:
            return query(view)

    def on(self, machine, work):
        """Await ``work(gateway)`` on a machine, or on the leader, and return the result."""
        gateway = (machine or self.cluster.leader()).gateways[0]
        answers = self.cluster.call(lambda _: work(gateway.parts), gateway)
        self.run.until(lambda: bool(answers))
        return answers[0]

    def commit(self, command):
        self.on(None, lambda gateway: gateway.access.propose(command))

    def set_replicas(self, replicas):
        """Set R, and return the blob's targets and the other machines."""
        self.commit(SetReplicas(replicas=replicas))
        self.on(None, lambda gateway: gateway.access.read(lambda _: None))
        placement = self.look(lambda view: Placement(placement_policy(view), view.members()))
        targets = placement.targets(self.blob)
        return (
            [one for one in self.machines if one.node_id in targets],
            [one for one in self.machines if one.node_id not in targets],
        )

    def drop(self, machines, keep):
        keep = tuple(one.node_id for one in keep)
        surplus = [Surplus(blob=self.blob, node=one.node_id, keep=keep) for one in machines]

        def drop(gateway):
            names = ("access", "members", "peers", "puller", "self_id")
            return ReplicaDropper(**{name: getattr(gateway, name) for name in names}).drop(surplus)

        return self.on(None, drop) == surplus

    def open(self, reader, holders):
        return self.on(
            reader,
            lambda gateway: gateway.blob_reader.open(
                blob_id=self.blob,
                size_bytes=self.record.size_bytes,
                crc64=self.record.crc64,
                holders=gateway.members.of(frozenset(one.node_id for one in holders)),
            ),
        )

    def path(self, machine):
        return blob_path(machine.blobs, self.blob)

    def has_file(self, machine):
        return machine.disk.exists(self.path(machine))

    def is_listed(self, machine):
        return machine.node_id in self.look(lambda view: view.holders(self.blob))

    def is_fenced(self, machine):
        return bool(self.look(lambda view: list_dropped(view, machine.node_id, limit=1)))

    def wait_until_gone(self, machine):
        self.run.until(lambda: not self.has_file(machine) and not self.is_fenced(machine))
        assert not self.is_listed(machine)


@pytest.fixture
def scene(run):
    return Scene(run)


@pytest.mark.skipif(sys.platform != "linux", reason="commits sync on other systems")
def test_dropped_replica_stays_while_the_checkpoint_lists_it(scene):
    keep, (surplus,) = scene.set_replicas(2)
    surplus.store.wants_checkpoints = True  # Without threads, no checkpoint is scheduled.
    scene.commit(SetReplicas(replicas=2))
    scene.run.until(lambda: surplus.store.unsynced_bytes > 0)
    assert scene.drop([surplus], keep)

    scene.cluster.world.run_for(_SEVERAL_DELAYS_S)
    assert scene.has_file(surplus)

    surplus.store.take_checkpoint()
    scene.wait_until_gone(surplus)


def test_dropped_replica_stays_gone_until_every_node_needs_it_again(scene):
    keep, (extra,) = scene.set_replicas(2)
    assert scene.drop([extra], keep)
    assert scene.has_file(extra), "the file must outlast the reads in progress"
    scene.wait_until_gone(extra)
    extra.kill()  # Its return causes a full comparison.
    scene.run.check_everywhere()
    assert [scene.has_file(one) for one in (*keep, extra)] == [True, True, False]

    scene.set_replicas(None)
    scene.run.until(lambda: scene.has_file(extra) and scene.is_listed(extra))


@pytest.mark.parametrize("damage", ["missing", "corrupt"])
def test_replica_is_not_dropped_for_a_holder_with_a_bad_file(scene, damage):
    (bad, good), (extra,) = scene.set_replicas(2)
    if damage == "missing":
        bad.disk.unlink(scene.path(bad))
    else:
        file = bad.disk.open(scene.path(bad), writable=True)
        file.pwrite(b"damage", MIB // 2)
        file.fsync()
        file.close()
    assert not scene.drop([extra], [bad, good])
    assert scene.is_listed(extra)
    assert not scene.is_listed(bad)
    assert not scene.has_file(bad)


def test_pinned_replica_stays_until_its_reader_ends(scene):
    """P26: the reader began before the drop."""
    reader = scene.machines[0]
    stream = scene.open(reader, scene.machines)
    scene.cluster.world.run_for(6.0)
    keep, (extra,) = scene.set_replicas(2)
    assert scene.drop([extra], keep)
    scene.cluster.world.run_for(_SEVERAL_DELAYS_S)
    assert scene.has_file(extra), "P26: a replica was unlinked under a reader"
    scene.on(reader, lambda _: stream.aclose())
    scene.wait_until_gone(extra)


def test_hold_keeps_a_dropped_replica_until_the_backup_ends(scene):
    scene.commit(BeginHold(hold=_HOLD, lease_s=300))
    keep, (extra,) = scene.set_replicas(2)
    assert scene.drop([extra], keep)
    scene.cluster.world.run_for(_SEVERAL_DELAYS_S)
    assert scene.has_file(extra)
    scene.commit(EndHold(hold=_HOLD))
    scene.wait_until_gone(extra)


def test_reader_follows_a_blob_that_moved(scene):
    keep, (reader, old) = scene.set_replicas(1)
    assert scene.drop([reader, old], keep)
    scene.wait_until_gone(reader)
    scene.wait_until_gone(old)
    stream = scene.open(reader, [old])

    async def read(_):
        async with stream:
            return sum([len(block) async for block in stream])

    assert scene.on(reader, read) == MIB + 1


def test_node_that_needs_a_snapshot_unlinks_what_was_dropped_meanwhile(scene):
    keep, (extra,) = scene.set_replicas(2)
    scene.cluster.retire(extra)
    scene.run.until(lambda: scene.cluster.leader() is not None)
    assert scene.drop([extra], keep)
    for number in range(150):
        scene.run.put(f"missed-{number % 3}", 9_000)
    scene.cluster.machines[extra.name] = extra
    scene.wait_until_gone(extra)


def test_dropped_file_is_listed_again_if_the_blob_needs_it(scene):
    keep, (extra,) = scene.set_replicas(2)
    assert scene.drop([extra], keep)
    extra.disk.written.clear()
    scene.set_replicas(3)
    scene.run.until(lambda: scene.is_listed(extra))
    scene.cluster.world.run_for(_SEVERAL_DELAYS_S)
    assert scene.has_file(extra)
    assert not [path for path in extra.disk.written if scene.blob.hex() in path]


def test_repair_takes_no_replica_back_while_it_is_being_unlinked(scene, monkeypatch):
    """P26: the catalog would list a replica that has no file."""
    keep, (extra,) = scene.set_replicas(2)
    files = extra.gateways[0].parts.files
    drop, listed = files.drop, []

    async def slow_drop(blob):
        listed.append(None)
        await asyncio.sleep(5.0)
        with extra.store.view() as view:
            listed[0] = extra.node_id in view.holders(blob)
        return await drop(blob)

    monkeypatch.setattr(files, "drop", slow_drop)
    assert scene.drop([extra], keep)
    scene.run.until(lambda: bool(listed))
    scene.set_replicas(3)
    scene.run.until(lambda: listed[0] is not None)
    assert listed == [False], "P26: a listed replica was unlinked"
    scene.run.until(lambda: scene.is_listed(extra) and scene.has_file(extra))


def test_dropped_file_stays_while_a_holder_is_down_and_replaces_a_holder_that_is_out(scene):
    (holder,), extras = scene.set_replicas(1)
    assert scene.drop(extras, [holder])
    scene.cluster.retire(holder)
    scene.cluster.world.run_for(_SEVERAL_DELAYS_S)
    assert all(map(scene.has_file, extras)), "the last readable files were unlinked"

    scene.commit(SetNodeOut(name=holder.name, is_out=True))
    scene.run.until(lambda: any(scene.is_listed(one) and scene.has_file(one) for one in extras))
    scene.cluster.machines[holder.name] = holder


def test_comparison_corrects_the_holders_in_both_directions(scene):
    scene.set_replicas(3)
    machine, name = scene.machines[0], scene.path(scene.machines[0])
    scene.on(machine, lambda gateway: gateway.link.report_holders([], [scene.blob]))
    machine.kill()
    scene.run.until(lambda: machine.is_up and scene.cluster.is_whole() and scene.is_listed(machine))

    machine.disk.unlink(name)
    machine.kill()
    scene.run.until(lambda: not scene.is_listed(machine) or scene.has_file(machine))
