"""The ``storage`` scenario: what four storage nodes add to a commit of three voters.

Both clusters run during the whole scenario and take turns, so a change in the machine's speed
affects both alike. The bodies are small enough to travel in the log, which every member receives.
"""

import asyncio
import os
import time
from collections.abc import Iterator
from contextlib import closing
from itertools import count
from statistics import median
from typing import Final, NamedTuple

import uvloop
from _environment import say

from benchmarks.figures import Figures, Options
from benchmarks.usage import cpu_s, process_tree
from sos.base.limits import KIB
from tests.support.cluster.nodes import ROOT_ACCESS_KEY, ROOT_SECRET_KEY, Cluster
from tests.support.cluster.operator import run_json
from tests.support.s3.load_client import Connection, Credentials

_KEYS: Final = Credentials(access_key=ROOT_ACCESS_KEY, secret_key=ROOT_SECRET_KEY)
_BUCKET: Final = "storage"
_BODY: Final = os.urandom(4 * KIB)
_STORAGE_NODES: Final = ("n4", "n5", "n6", "n7")
_PUTS_PER_TURN: Final = 500
_JOIN_S: Final = 180.0
_SETTLE_S: Final = 0.2  # The leader sends its last batch to the storage nodes within this time.


class _Cost(NamedTuple):
    """The median latency of a turn's PUTs, and the leader's CPU time per PUT."""

    latency_s: float
    cpu_s: float


def measure(figures: Figures, options: Options) -> None:
    """Give each cluster four turns in each run."""
    puts = max(2, int(_PUTS_PER_TURN * options.scale))
    paths = (f"/{_BUCKET}/{number:09d}" for number in count())
    for name in ("alone", "mixed"):
        (options.directory / name).mkdir()
    with (
        Cluster(options.directory / "alone", test_mode=False) as alone,
        Cluster(options.directory / "mixed", test_mode=False) as mixed,
    ):
        for cluster in (alone, mixed):
            cluster.start()
            run_json(cluster.leader(), "bucket", "create", _BUCKET)
        for name in _STORAGE_NODES:
            node = mixed.new_node(name, join=mixed.nodes[:3])
            node.flags += ["--role", "storage"]
            mixed.start_node(node)
        mixed.wait_ready(deadline_s=_JOIN_S)
        mixed.wait_in_sync(deadline_s=_JOIN_S)
        for run in range(options.runs):
            say(f"  round {run + 1} of {options.runs}")
            costs: dict[Cluster, list[_Cost]] = {alone: [], mixed: []}
            for cluster in (alone, mixed, mixed, alone) * 2:
                costs[cluster].append(uvloop.run(_turn(cluster, paths, puts)))
            _add_costs(figures, costs[alone], costs[mixed])


async def _turn(cluster: Cluster, paths: Iterator[str], puts: int) -> _Cost:
    """Send ``puts`` PUTs to the leader, one at a time."""
    leader = cluster.leader()
    pids = process_tree(leader.process.pid)
    with closing(Connection("127.0.0.1", leader.s3_port, _KEYS)) as client:
        for _ in range(1 + puts // 10):  # Connects, and warms the nodes up.
            await _put(client, next(paths))
        await asyncio.sleep(_SETTLE_S)
        before_s = cpu_s(pids)
        latencies_s = [await _put(client, next(paths)) for _ in range(puts)]
        await asyncio.sleep(_SETTLE_S)
        return _Cost(median(latencies_s), (cpu_s(pids) - before_s) / puts)


async def _put(client: Connection, path: str) -> float:
    """Send a PUT that must succeed, and return its latency in seconds."""
    start_s = time.perf_counter()
    reply = await client.request("PUT", path, body=_BODY)
    assert reply.status == 200, (reply.status, reply.body[:300])
    return time.perf_counter() - start_s


def _add_costs(figures: Figures, alone: list[_Cost], mixed: list[_Cost]) -> None:
    base, cost = (_Cost(*map(median, zip(*turns, strict=True))) for turns in (alone, mixed))
    label = "with four storage nodes"
    for name, each in (("three voters", base), (label, cost)):
        figures.add(f"{name}: PUT p50", each.latency_s * 1e3, "ms")
        figures.add(f"{name}: leader's CPU per PUT", each.cpu_s * 1e6, "us")
    figures.add(f"{label}: latency added", 100 * (cost.latency_s / base.latency_s - 1), "%")
    figures.add(f"{label}: leader's CPU added", 100 * (cost.cpu_s / base.cpu_s - 1), "%")
