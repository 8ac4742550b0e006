"""Real nodes under more load than they can serve, with a quarter of a core for all of them.

The nodes run with the product's default timeouts. The clients are outside the limit.
"""

import asyncio
import json
import os
import signal
import time
from functools import wraps

import pytest

from tests.support.chaos.saturating_load import BUCKET, LARGE_BYTES, SaturatingLoad
from tests.support.cluster.drives import Machine
from tests.support.cluster.nodes import ROOT_ACCESS_KEY, ROOT_SECRET_KEY, Cluster, TestNode
from tests.support.cluster.objects import metric, request
from tests.support.cluster.operator import run_json
from tests.support.faults.capabilities import needs
from tests.support.faults.cpu_quota import cpu_quota

pytestmark = [needs("cpu"), pytest.mark.timeout(480), pytest.mark.long]

CORES = 0.25
CLIENTS = 32
LOAD_S = 25.0
GAP_S_MAX = 20.0  # without a success, for each method and size
WAIT_S = 150.0
POLL_S = 2.0  # Each status uses some of the quota.


class Nodes:
    def __init__(self, cluster):
        self.cluster, self.members = cluster, cluster.nodes
        self.logs = [node.log_path for node in self.members]

    def crash(self, node):
        node.kill()
        self.cluster.start_node(node)


class Drives:
    def __init__(self, machine):
        self.machine, self.logs, first = machine, [machine.log], machine.s3_port
        self.members = [
            TestNode(name=path.name, data=path, s3_port=first, node_port=port, admin_port=port + 2)
            for path, port in zip(machine.drives, range(first + 2, 65536, 3), strict=False)
        ]

    def crash(self, drive):
        """Kill the drive's core. Its supervisor restarts it."""
        os.kill(self.machine.processes(drive.name)["sos.core"], signal.SIGKILL)


@pytest.fixture
def quota():
    with cpu_quota(CORES) as made:
        yield made


@pytest.fixture
def three_nodes(tmp_path, quota):
    with Cluster(tmp_path, test_mode=False) as cluster:
        for node in cluster.nodes:
            node.prefix = quota.prefix
        cluster.start(ready_s=WAIT_S)
        run_json(cluster.nodes[0], "cluster", "set", "erasure", "2+1", "--yes")
        yield Nodes(cluster)


@pytest.fixture
def four_drives(tmp_path, quota):
    machine = Machine(tmp_path, 4)
    machine.variables = {
        **{name: value for name, value in machine.variables.items() if "_TEST_" not in name},
        "SOS_ROOT_ACCESS_KEY": ROOT_ACCESS_KEY,
        "SOS_ROOT_SECRET_KEY": ROOT_SECRET_KEY,
    }
    with machine.running(prefix=quota.prefix):
        machine.wait_ready(4)
        drives = Drives(machine)
        for drive in drives.members:  # The first request to an admin port loads its server.
            assert drive.answers_admin(timeout_s=WAIT_S)
        yield drives


@pytest.fixture(params=["three_nodes", "four_drives"])
def store(request):
    return request.getfixturevalue(request.param)


def in_loop(test):
    return wraps(test)(lambda **fixtures: asyncio.run(test(**fixtures)))


async def status_of(node):
    code, text = await asyncio.to_thread(node.admin, "/status", timeout_s=30.0)
    assert code == 200, text
    return json.loads(text)


async def settled(node, *, encoded):
    """Return the status once it is healthy, and at least that many blobs are encoded."""
    end = time.monotonic() + WAIT_S
    while True:
        status = await status_of(node)
        blobs = status["replication"]
        is_encoded = blobs["erasure"] == "2+1" and (blobs["encoded_blobs"] or 0) >= encoded
        if status["health"] == "healthy" and is_encoded:
            return status
        assert time.monotonic() < end, status
        await asyncio.sleep(POLL_S)


async def prepare(node):
    await settled(node, encoded=0)
    await asyncio.to_thread(run_json, node, "cluster", "set", "erasure-after", "1s")
    assert request(node, "PUT", f"/{BUCKET}").status == 200
    return await status_of(node)


async def each_kind_succeeds(load, *, times):
    began = time.monotonic()
    while min(load.successes(began).values()) < times:
        assert time.monotonic() < began + 60, (load.successes(began), load.errors)
        await asyncio.sleep(0.2)


def alarms(store):
    """Return the warnings and errors in the logs."""
    lines = (line for log in store.logs for line in log.read_text().splitlines())
    return {line for line in lines if line.startswith("{") and '"level": "info"' not in line}


def total(store, name):
    return sum(metric(node, name) for node in store.members)


@in_loop
async def test_busy_members_make_progress_and_are_not_taken_for_dead(store, quota):
    node, load = store.members[0], SaturatingLoad(store.members, clients=CLIENTS)
    term, earlier = (await prepare(node))["term"], alarms(store)

    async with load.running():
        began = time.monotonic()
        while time.monotonic() < began + LOAD_S:
            await asyncio.sleep(POLL_S)
            status = await status_of(node)
            assert (status["term"], status["ready"], status["warnings"]) == (term, True, [])
            assert all(row["reachable"] and not row["out"] for row in status["members"]), status
        assert max(load.gaps_s(began).values()) < GAP_S_MAX, load.gaps_s(began)
        assert metric(node, "sos_core_slowdown_ratio") > 1
    status = await settled(node, encoded=len(load.written[LARGE_BYTES]))
    await load.read_back()

    assert quota.throttled_share() > 0.5
    assert (load.wrong, load.errors) == ([], {})
    assert status["term"] == term
    assert alarms(store) - earlier == set()
    assert total(store, "sos_erasure_replaced_fragments_total") == 0
    assert total(store, "sos_replicas_lost_total") == 0


@in_loop
async def test_busy_store_recovers_from_a_leader_kill(store, quota):
    load = SaturatingLoad(store.members, clients=CLIENTS)
    before = await prepare(store.members[0])
    leader = next(one for one in store.members if before["leader"].startswith(f"{one.name}@"))
    other = next(one for one in store.members if one is not leader)

    async with load.running():
        await each_kind_succeeds(load, times=1)
        await asyncio.to_thread(store.crash, leader)
        # Each size has a quarter of the clients, so one of these requests began after the kill.
        await each_kind_succeeds(load, times=CLIENTS // 4 + 1)
    status = await settled(other, encoded=len(load.written[LARGE_BYTES]))
    await load.read_back()

    assert quota.throttled_share() > 0.5
    assert load.wrong == []
    assert 1 <= status["term"] - before["term"] <= 3  # A vote can be split.
    assert {row["node"] for row in status["members"]} == {row["node"] for row in before["members"]}
    assert [line for line in alarms(store) if "stopped_reader" in line or "Traceback" in line] == []
    assert total(store, "sos_replicas_lost_total") == 0
