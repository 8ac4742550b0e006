"""The ``failover`` scenario: the pause in writes after an idle leader is frozen or killed.

A killed process closes its connections. A frozen one is silent, like a machine without power.
"""

import asyncio
import signal
import time
from collections.abc import Sequence
from contextlib import closing, suppress
from itertools import cycle
from typing import Final

import uvloop
from _environment import say

from benchmarks import lineup
from benchmarks.figures import Figures, Options
from benchmarks.local_store import WAIT_S, Layout, LocalStore, until
from sos.tools.checkers.bench.client import RequestFailed

_FREEZES: Final = 3  # In each round, because the election timeout is random.
_PAUSE_S: Final = 2.0


def measure(figures: Figures, options: Options) -> None:
    with lineup.running(figures, options, Layout(3), default=["sos"]) as stores:
        uvloop.run(_measure(figures, options, stores))


async def _measure(figures: Figures, options: Options, stores: Sequence[LocalStore]) -> None:
    freezes = options.runs * max(1, int(_FREEZES * options.scale))
    for run, fault in enumerate(["frozen"] * freezes + ["killed"] * options.runs):
        leaders = {store: await _leader(store) for store in stores}
        await asyncio.sleep(_PAUSE_S)
        for store in lineup.in_turn(stores, run):
            store.signal_node(
                leaders[store], signal.SIGSTOP if fault == "frozen" else signal.SIGKILL
            )
            gap_s = await _write_gap_s(store, leaders[store])
            figures.add_for_store(store.name, f"leader {fault}: write gap", {"s": gap_s})
            say(f"  {store.name}, leader {fault}: {gap_s:.2f} s")
        for store, leader in leaders.items():
            if fault == "frozen":
                store.signal_node(leader, signal.SIGCONT)
            else:
                store.restart_killed_node(leader)


async def _leader(store: LocalStore) -> int:
    """Wait until all nodes serve and agree on the leader, and return the leader's number."""
    statuses = []

    def nodes_agree() -> bool:
        statuses[:] = map(store.status, range(store.nodes))
        leader = statuses[0]["leader"]
        return bool(leader) and all(one["ready"] and one["leader"] == leader for one in statuses)

    async with asyncio.timeout(WAIT_S):
        await store.wait_ready()
    await until(nodes_agree, f"the nodes of {store.name} agree on a leader")
    return [status["node"] for status in statuses].index(statuses[0]["leader"])


async def _write_gap_s(store: LocalStore, leader: int) -> float:
    """Return the time until a PUT through another node than ``leader`` succeeds."""
    survivors = cycle(node for node in range(store.nodes) if node != leader)
    start_s = time.perf_counter()
    while time.perf_counter() - start_s < WAIT_S:
        with closing(store.client(next(survivors))) as client, suppress(RequestFailed):
            await client.request("PUT", "failover", body=b"after")
            return time.perf_counter() - start_s
        await asyncio.sleep(0.01)
    raise RequestFailed(f"{store.name} accepted no write in {WAIT_S:.0f} s")
