"""The ``failover`` scenario of ``bench.py``: the pause in writes after the leader is killed."""

from __future__ import annotations

import asyncio
import time
from contextlib import suppress
from itertools import cycle
from typing import Final

import uvloop
from _environment import say

from benchmarks.figures import Figures, Options
from tests.support.cluster.nodes import ROOT_ACCESS_KEY, ROOT_SECRET_KEY, Cluster, TestNode
from tests.support.s3.load_client import Connection, ConnectionLost, Credentials

_KEYS: Final = Credentials(access_key=ROOT_ACCESS_KEY, secret_key=ROOT_SECRET_KEY)
_GAP_S_MAX: Final = 120.0


def measure(figures: Figures, options: Options) -> None:
    """Kill the leader once in each run, and restart it."""
    with Cluster(options.directory, test_mode=False) as cluster:
        cluster.start()
        for run in range(options.runs):
            leader = cluster.leader()
            gap_s = uvloop.run(_write_gap_s(leader, [n for n in cluster.nodes if n is not leader]))
            figures.add("leader killed: write gap", gap_s, "s")
            say(f"  kill {run + 1} of {options.runs}: {gap_s:.2f} s")
            cluster.start_node(leader)
            cluster.wait_in_sync(deadline_s=120)


async def _write_gap_s(leader: TestNode, survivors: list[TestNode]) -> float:
    """Kill the leader, and return the time until a PUT through a survivor succeeds."""
    clients = [Connection("127.0.0.1", node.s3_port, _KEYS) for node in survivors]
    for client in clients:
        await client.request("PUT", "/bench")
        response = await client.request("PUT", "/bench/failover", body=b"before")
        assert response.status == 200, response
    await asyncio.to_thread(leader.kill)
    start_s = time.perf_counter()
    async with asyncio.timeout(_GAP_S_MAX):
        for client in cycle(clients):
            with suppress(ConnectionLost, TimeoutError):
                reply = await client.request("PUT", "/bench/failover", body=b"after", timeout_s=15)
                if reply.status == 200:
                    break
            await asyncio.sleep(0.01)
    gap_s = time.perf_counter() - start_s
    for client in clients:
        client.close()
    return gap_s
