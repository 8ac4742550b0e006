"""Three real nodes on modelled hard disks, with the default timeouts. Clients do not retry."""

import asyncio
import os
import shutil
import subprocess
import sys
import tempfile
import time
from contextlib import ExitStack
from functools import partial
from pathlib import Path

import pytest

from sos.base.limits import KIB, MIB
from sos.catalog.integrity.probe import probe
from sos.catalog.store.checkpoints import read_records
from tests.support.chaos.cluster import CREDENTIALS
from tests.support.cluster.membership import run_sos
from tests.support.cluster.nodes import REPOSITORY, Cluster
from tests.support.cluster.objects import request
from tests.support.cluster.releases import RELEASE_0_9_0, checkout
from tests.support.faults.capabilities import CHILD_JAIL, needs
from tests.support.faults.hard_disk import FLUSH_S
from tests.support.faults.slow_disks import slow_volume_supply
from tests.support.s3.steady_load import Objects, SteadyLoad, running

WAIT_S = 120.0
PAUSE_S = 8.0  # A sleeping disk needs about this long to spin up.


class Store:
    def __init__(self, cluster, volumes):
        self.cluster = cluster
        self.nodes = cluster.nodes
        self.volumes = volumes  # by node name
        self._written = []

    def set_flush_s(self, flush_s):
        for volume in self.volumes.values():
            volume.set_flush_s(flush_s)

    def term(self):
        return self.cluster.wait(self.cluster.leader().status, "the leader has a status")["term"]

    def settle(self):
        self.cluster.wait_ready(deadline_s=WAIT_S)
        self.cluster.wait_in_sync(deadline_s=WAIT_S)

    def traffic(self, nodes):
        """Return a load that reads, one that writes inline objects, and one that writes blobs."""

        def read(connection, _):
            return connection.request("GET", "/slow/old", timeout_s=WAIT_S)

        loads = [load_on(nodes, read, pause_s=0.2)]
        for size_bytes in (4 * KIB, 100 * KIB):
            objects = Objects(f"/slow/{len(self._written)}", size_bytes)
            loads.append(load_on(nodes, objects.put, pause_s=0.2))
            self._written.append((objects, loads[-1].succeeded))
        return loads

    async def read_back(self):
        self.set_flush_s(None)
        self.settle()
        for objects, numbers in self._written:
            reads = load_on(self.nodes, objects.get, numbers=numbers)
            await reads.run()
            assert_no_failures([reads])


def load_on(nodes, send, **options):
    addresses = [(node.host, node.s3_port) for node in nodes]
    return SteadyLoad(addresses, CREDENTIALS, send, clients=len(nodes), **options)


async def each_succeeds(loads, times=6):
    """Wait for more successes than there are clients, so that some requests are new."""
    targets = {load: len(load.succeeded) + times for load in loads}
    end = time.monotonic() + WAIT_S
    while any(len(load.succeeded) < target for load, target in targets.items()):
        assert time.monotonic() < end, [(len(load.succeeded), load.failures) for load in loads]
        await asyncio.sleep(0.1)


def assert_no_failures(loads):
    failures = [load.failures for load in loads]
    assert not any(failures), failures


async def slow_flushes(store):
    term = store.term()
    loads = store.traffic(store.nodes)
    async with running(*loads):
        for flush_s in (0.15, 0.6, 1.2):
            store.set_flush_s(flush_s)
            await each_succeeds(loads)
            assert_no_failures(loads)
    assert_no_failures(loads)
    assert all(volume.usage()["busy_s"] > 1.2 for volume in store.volumes.values())
    assert store.term() == term, "there was an election"


async def all_disks_pause(store):
    term = store.term()
    loads = store.traffic(store.nodes)
    async with running(*loads):
        await each_succeeds(loads)
        with ExitStack() as pauses:
            for volume in store.volumes.values():
                pauses.enter_context(volume.paused())
            await asyncio.sleep(PAUSE_S)
            assert all(volume.held_requests() for volume in store.volumes.values())
        await each_succeeds(loads)
    assert_no_failures(loads)
    assert store.term() <= term + 1, "there was more than one handover"


async def leader_disk_hangs(store):
    leader = store.cluster.leader()
    others = [node for node in store.nodes if node is not leader]
    loads = store.traffic(others)
    async with running(*loads):
        await each_succeeds(loads)
        with store.volumes[leader.name].paused():
            await each_succeeds(loads)
            assert store.volumes[leader.name].held_requests()
            assert any(node.is_leader() for node in others), "no other node leads"
    assert_no_failures(loads)


async def leader_dies(store):
    """Saving a vote blocks a core for longer than its connections may be silent."""
    leader = store.cluster.leader()
    store.set_flush_s(1.2)
    leader.kill()
    loads = store.traffic([node for node in store.nodes if node is not leader])
    async with running(*loads):
        await each_succeeds(loads, times=1)
    store.set_flush_s(None)
    store.cluster.start_node(leader)


async def upgrade_with_power_cuts(store):
    """All nodes lose power after each upgrade, and after the level is raised."""

    def upgrade(node):
        assert store.cluster.stop_node(node, deadline_s=WAIT_S) == 0
        node.program = REPOSITORY
        store.cluster.start_node(node)
        store.cluster.wait_ready(deadline_s=WAIT_S)

    def raise_level():
        raised = run_sos("cluster", "raise-level", "--yes", "--data", str(store.nodes[0].data))
        assert raised.returncode == 0, raised.stdout + raised.stderr
        store.cluster.wait(
            lambda: all(map(records, store.nodes)), "checkpoints are on", deadline_s=WAIT_S
        )

    store.set_flush_s(0.03)
    for step in (*(partial(upgrade, node) for node in store.nodes), raise_level):
        loads = store.traffic(store.nodes)
        async with running(*loads):
            await asyncio.to_thread(step)
            await each_succeeds(loads)
            await cut_power(store)
        for node in store.nodes:
            store.volumes[node.name].restore()
            store.cluster.start_node(node)
        store.settle()


async def power_cuts_between_checkpoints(store):
    """One node has just run short of space, and another rolls back on a full disk."""
    short, full, _ = store.nodes
    store.set_flush_s(0.03)
    loads = store.traffic(store.nodes)
    async with running(*loads):
        while not all(map(records, store.nodes)):
            await each_succeeds(loads)
        with (short.data / "filler").open("wb") as filler:
            size_bytes = shutil.disk_usage(short.data).free - 700 * MIB
            await asyncio.to_thread(os.posix_fallocate, filler.fileno(), 0, size_bytes)
        while records(short):
            await each_succeeds(loads)
        await each_succeeds(loads)
        await cut_power(store)
    for node in store.nodes:
        store.volumes[node.name].restore()
        assert bool(records(node)) == (node is not short)
        verified = run_sos("verify", str(node.data))
        code = 3 if "NOT A COMPLETE COPY" in verified.stdout else 0  # The cut may precede a resync.
        assert verified.returncode == code, verified.stdout + verified.stderr
    roll_back_on_full_disk(store, full)
    assert not records(full)
    for node in store.nodes:
        store.cluster.start_node(node)


def records(node):
    return read_records(node.data / "catalog" / "1" / "data.mdb")


async def cut_power(store):
    cuts = [asyncio.to_thread(volume.cut_power) for volume in store.volumes.values()]
    await asyncio.gather(*cuts)
    for node in store.nodes:
        node.kill()


def roll_back_on_full_disk(store, node):
    store.set_flush_s(None)
    with tempfile.TemporaryFile(dir=node.data) as filler:
        with pytest.raises(OSError, match="No space"):
            os.posix_fallocate(filler.fileno(), 0, store.volumes[node.name].size_bytes)
        probe(node.data / "catalog")


async def play(scenario, directory, program):
    with (
        slow_volume_supply(directory / "images") as new_volume,
        Cluster(directory, test_mode=False) as cluster,
    ):
        store = Store(cluster, {node.name: new_volume(node.data) for node in cluster.nodes})
        for node in cluster.nodes:
            node.program = program
        cluster.start(ready_s=WAIT_S)
        store.settle()
        assert request(cluster.nodes[0], "PUT", "/slow").status == 200
        assert request(cluster.nodes[0], "PUT", "/slow/old", body=b"old").status == 200
        store.set_flush_s(FLUSH_S)
        await scenario(store)
        await store.read_back()


def play_in_jail(scenario, directory, program=REPOSITORY):
    module = "tests.chaos.test_slow_disks"
    command = [sys.executable, "-m", module, scenario.__name__, directory, program]
    subprocess.run([*CHILD_JAIL, *command], check=True)


def test_slow_flushes_cause_no_failed_request_and_no_election(tmp_path):
    play_in_jail(slow_flushes, tmp_path)


def test_requests_wait_while_all_disks_pause(tmp_path):
    play_in_jail(all_disks_pause, tmp_path)


def test_leader_with_a_hung_disk_hands_over_and_writes_go_on(tmp_path):
    play_in_jail(leader_disk_hangs, tmp_path)


def test_a_leader_is_elected_on_very_slow_disks(tmp_path):
    play_in_jail(leader_dies, tmp_path)


def test_power_cuts_between_checkpoints_keep_acknowledged_writes(tmp_path):
    play_in_jail(power_cuts_between_checkpoints, tmp_path)


def test_rolling_upgrade_with_power_cuts_keeps_acknowledged_writes(tmp_path):
    play_in_jail(upgrade_with_power_cuts, tmp_path, checkout(RELEASE_0_9_0, tmp_path))


if __name__ == "__main__":
    asyncio.run(play(globals()[sys.argv[1]], *map(Path, sys.argv[2:])))
else:
    pytestmark = [needs("slow-disks"), pytest.mark.timeout(480), pytest.mark.long]
