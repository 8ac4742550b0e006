"""The ``reads`` scenario of ``bench.py``: GETs beside 100 writes a second to another bucket.

Three nodes of this checkout and three of the last release take short turns. The CPU time of a GET
includes its share of the writes.
"""

import asyncio
import os
import time
from contextlib import ExitStack, closing
from itertools import count
from typing import Final

import uvloop
from _environment import ROOT, say

from benchmarks.figures import Figures, Options
from benchmarks.usage import cpu_s, process_tree
from sos.base.limits import KIB
from tests.support.cluster.nodes import ROOT_ACCESS_KEY, ROOT_SECRET_KEY, Cluster
from tests.support.cluster.objects import metric
from tests.support.cluster.releases import RELEASE_0_9_0, checkout
from tests.support.s3.load_client import Connection, Credentials

_KEYS: Final = Credentials(access_key=ROOT_ACCESS_KEY, secret_key=ROOT_SECRET_KEY)
_BODY: Final = os.urandom(4 * KIB)
_READY_S: Final = 120  # The release has no bytecode yet.
_READERS: Final = 16
_WRITERS: Final = 6
_WRITES_PER_S: Final = 100
_TURN_S: Final = 2.0
_WARM_UP_S: Final = 0.3


def measure(figures: Figures, options: Options) -> None:
    """Measure both releases, without and with the writes, once in each run."""
    (source := options.directory / "source").mkdir()
    programs = {"this checkout": ROOT, "last release": checkout(RELEASE_0_9_0, source)}
    with ExitStack() as stack:
        sides: list[tuple[str, Cluster]] = []
        for side, program in programs.items():  # A cluster's ports are taken only once it runs.
            directory = options.directory / str(len(sides))
            cluster = stack.enter_context(Cluster(directory, test_mode=False))
            sides.append((side, cluster))
            for node in cluster.nodes:
                node.program = program
            cluster.start(ready_s=_READY_S)
            uvloop.run(_prepare(cluster))
        for run in range(options.runs):
            say(f"  round {run + 1} of {options.runs}")
            for load, writers in (("GET alone", 0), ("GET beside writes", _WRITERS)):
                for side, cluster in sides:
                    results = uvloop.run(_turn(cluster, writers, _TURN_S * options.scale))
                    for name, value, unit in results:
                        figures.add(f"{load}, {side}: {name}", value, unit)
            sides.reverse()


async def _prepare(cluster: Cluster) -> None:
    with closing(_connect(cluster, 0)) as client:
        for path, body in (("/read", b""), ("/written", b""), ("/read/key", _BODY)):
            await _put(client, path, body)
    await _turn(cluster, _WRITERS, _WARM_UP_S)


async def _turn(cluster: Cluster, writers: int, seconds: float) -> list[tuple[str, float, str]]:
    """Run the load through all nodes, and return the name, value and unit of each figure."""
    pids = [pid for node in cluster.nodes for pid in process_tree(node.process.pid)]
    quorum_reads_before = _quorum_reads(cluster)
    cpu_before_s, start_s = cpu_s(pids), time.perf_counter()
    end_s, slots, gets, puts = start_s + seconds, count(), 0, 0

    async def read(client: Connection) -> None:
        nonlocal gets
        while not gets or time.perf_counter() < end_s:
            reply = await client.request("GET", "/read/key")
            assert reply.body == _BODY, reply.body[:300]
            gets += 1

    async def write(client: Connection) -> None:
        nonlocal puts
        while max(due_s := start_s + next(slots) / _WRITES_PER_S, time.perf_counter()) < end_s:
            await asyncio.sleep(due_s - time.perf_counter())
            await _put(client, f"/written/{due_s}", _BODY)
            puts += 1

    with ExitStack() as stack:
        async with asyncio.TaskGroup() as group:
            for number, loop in enumerate([read] * _READERS + [write] * writers):
                group.create_task(loop(stack.enter_context(closing(_connect(cluster, number)))))
    elapsed_s, used_s = time.perf_counter() - start_s, cpu_s(pids) - cpu_before_s
    results = [
        ("rate", gets / elapsed_s, "/s"),
        ("CPU of the nodes a GET", used_s / gets * 1e6, "us"),
        ("quorum reads", 100 * (_quorum_reads(cluster) - quorum_reads_before) / gets, "%"),
    ]
    return [*results, ("writes", puts / elapsed_s, "/s")] if writers else results


def _quorum_reads(cluster: Cluster) -> float:
    return sum(metric(node, "sos_quorum_reads_total") for node in cluster.nodes)


def _connect(cluster: Cluster, number: int) -> Connection:
    return Connection("127.0.0.1", cluster.nodes[number % len(cluster.nodes)].s3_port, _KEYS)


async def _put(client: Connection, path: str, body: bytes) -> None:
    reply = await client.request("PUT", path, body=body)
    assert reply.status == 200, (reply.status, reply.body[:300])
