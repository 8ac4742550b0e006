"""P27: a file that has kept its name but not its contents is no replica and no fragment."""

import asyncio
from collections import Counter
from contextlib import ExitStack

import pytest

from sos.blob.store.format import file_bytes
from sos.catalog.schema.replicas.erasure import SetErasure, SetErasureAge
from sos.catalog.schema.replicas.placement import SetReplicas
from sos.shared.redundancy import Scheme
from tests.support.node_sim.blob_disks import simulating_blob_disks
from tests.support.node_sim.disk import ProcessDisk
from tests.support.node_sim.scenario import Scenario, filled
from tests.support.node_sim.status import ask_core, status


@pytest.fixture
def cluster(request):
    cluster = Scenario(1, nodes=3, disks=getattr(request, "param", 0))
    with ExitStack() as stack:
        stack.enter_context(simulating_blob_disks(cluster))
        stack.enter_context(filled(cluster, blob_count=6))
        cluster.world.run_for(1.5)
        yield cluster


def rows(cluster):
    with cluster.leader().store.view() as view:
        return view.blobs()


def cut(cluster, machine, records, size_bytes=0):
    paths = []
    for record in records:
        cluster.watch.note_damage(machine, record.blob)
        paths += machine.durable_files(record.blob)
    for path in paths:
        machine.disk.cut_file(path, size_bytes)
    assert paths


def wrongly_listed(cluster, machine):
    return [
        record
        for record in rows(cluster)
        if machine.node_id in record.holders
        and file_bytes(record.size_bytes)
        not in map(machine.disk.size, machine.durable_files(record.blob))
    ]


def encode(cluster):
    cluster.erasure = Scheme(2, 1)
    cluster.propose(SetErasure(scheme=cluster.erasure, min_bytes=10_000))
    cluster.propose(SetErasureAge(after_s=0))
    cluster.wait(lambda: not any(record.is_replicated for record in rows(cluster)))


def may_stop(cluster, asked, member):
    answers = ask_core(asked, lambda core: core.may_stop(member.name))
    cluster.wait(lambda: answers)
    return not answers[0]


def is_in_sync(cluster, machine):
    members = status(cluster.leader())["members"]
    return next(row["in_sync"] for row in members if row["name"] == machine.name)


@pytest.mark.parametrize(
    ("cluster", "layout"),
    [(0, "all"), (0, "two replicas"), (0, "fragments"), (2, "two replicas")],
    indirect=["cluster"],
)
def test_files_that_a_crash_emptied_do_not_count_and_are_repaired(cluster, layout):
    file_count = 6 * (2 if layout == "two replicas" else 3)
    if layout == "all":
        cluster.set_replicas(None)
        cluster.propose(SetReplicas(replicas=None))
    if layout == "fragments":
        encode(cluster)

    def is_complete():
        return sum(len(record.holders) for record in rows(cluster)) == file_count

    cluster.wait(is_complete)
    machine = cluster.follower()
    machine.kill(power=True)
    cluster.wait(lambda: not is_in_sync(cluster, machine))
    cut(cluster, machine, [row for row in rows(cluster) if machine.node_id in row.holders])

    machine.start()
    cluster.wait(lambda: is_in_sync(cluster, machine))

    assert not wrongly_listed(cluster, machine), "P27"
    cluster.wait(lambda: is_complete() and status(cluster.leader())["health"] == "healthy")
    assert not wrongly_listed(cluster, machine)


def test_clean_start_reads_no_size_and_its_first_routine_pass_finds_the_files(cluster, monkeypatch):
    machine = cluster.follower()
    cluster.stop(machine)
    cut(cluster, machine, rows(cluster))
    calls = Counter()
    for name in ("size", "listing"):

        def counted(self, path, name=name, call=getattr(ProcessDisk, name)):  # noqa: B008
            calls[name] += len(path.partition("/blobs/")[2].partition("/")[0]) == 2
            return call(self, path)

        monkeypatch.setattr(ProcessDisk, name, counted)

    machine.start()
    cluster.world.run_for(5.0)
    assert is_in_sync(cluster, machine)
    assert calls.total() == 0

    monkeypatch.setattr("sos.workers.inventory.passes.SCRUB_START_S", 0.0)
    cluster.wait(lambda: not wrongly_listed(cluster, machine) and cluster.is_whole())
    assert calls["size"]


@pytest.mark.parametrize(
    ("cluster", "role"), [(0, "leader"), (0, "follower"), (2, "leader")], indirect=["cluster"]
)
def test_may_stop_finds_the_files_after_a_clean_start_and_refuses_until_their_repair(cluster, role):
    encode(cluster)
    cluster.wait(cluster.is_whole)
    machine, leader = cluster.follower(), cluster.leader()
    (other,) = (node for node in cluster.machines.values() if node not in (machine, leader))
    asked = leader if role == "leader" else other
    cluster.stop(machine)
    cut(cluster, machine, [row for row in rows(cluster) if machine.node_id in row.holders])
    machine.start()
    cluster.world.run_for(5.0)
    assert status(asked)["health"] == "healthy"

    assert not may_stop(cluster, asked, other), "P27"

    assert any(may_stop(cluster, asked, other) for _ in range(200))
    assert not wrongly_listed(cluster, machine), "P27"
    assert sum(len(record.holders) for record in rows(cluster)) == 6 * 3, "P27"


def test_may_stop_reads_a_bounded_sample_of_sizes_once_after_a_start(cluster, monkeypatch):
    machine = cluster.follower()
    cluster.stop(machine)
    machine.start()
    cluster.world.run_for(5.0)
    read = []
    size = ProcessDisk.size

    def counted(self, path):
        if any(path in machine.durable_files(record.blob) for record in rows(cluster)):
            read.append(path)
        return size(self, path)

    monkeypatch.setattr(ProcessDisk, "size", counted)
    monkeypatch.setattr("sos.workers.inventory.sizes._QUICK_FILES", 2)

    for _ in range(3):
        assert may_stop(cluster, cluster.leader(), cluster.leader())

    assert 1 <= len(read) <= 2


def test_member_stops_counting_while_the_rest_of_its_disk_is_checked(cluster, monkeypatch):
    async def unfinished(*_):
        await asyncio.Event().wait()

    machine = cluster.follower()
    cut(cluster, machine, rows(cluster))
    monkeypatch.setattr("sos.blob.store.files.BlobFiles.list_on", unfinished)
    monkeypatch.setattr("sos.workers.inventory.passes.SCRUB_START_S", 0.0)

    cluster.wait(lambda: not is_in_sync(cluster, machine))

    assert wrongly_listed(cluster, machine)
    assert status(cluster.leader())["health"] != "healthy"


def test_last_files_of_a_blob_are_kept_and_it_is_reported(cluster, monkeypatch):
    monkeypatch.setattr("sos.workers.gc._QUARANTINE_S", 1.0)
    record = rows(cluster)[0]
    holders = [held for held in cluster.machines.values() if held.node_id in record.holders]
    for machine in holders:
        cut(cluster, machine, [record], 19_000)
        machine.kill_gateway(0)

    cluster.wait(lambda: status(cluster.leader())["damaged_blobs"] == 1)
    cluster.world.run_for(5.0)

    for machine in holders:
        (path,) = (path for path in machine.disk.names if path.endswith(record.blob.hex()))
        assert machine.disk.size(path) == 19_000
