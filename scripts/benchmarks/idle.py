"""The ``idle`` scenario: what a store uses without requests, and the first request after a pause.

All stores are observed in the same windows. No request goes to an admin port, because the first
one loads the admin server.
"""

import asyncio
import os
import time
from collections.abc import Sequence
from contextlib import closing
from copy import replace
from typing import Final

import uvloop
from _environment import say

from benchmarks import lineup, usage
from benchmarks.figures import Figures, Options
from benchmarks.local_store import Layout, LocalStore
from sos.base.limits import KIB
from sos.shared.redundancy import Scheme
from sos.tools.checkers.bench.client import Client, make_bodies

_SETTLE_S: Final = 10.0  # For the work that follows a start or a write.
_WINDOW_S: Final = 5.0
_PAUSE_S: Final = 3.0
_PAUSES: Final = 2  # For each method in each round.


def measure(figures: Figures, options: Options) -> None:
    kinds = options.stores or ("sos", "sos-single-process", "minio")
    with_drives = replace(options, stores=[kind for kind in kinds if kind != "sos-single-process"])
    with (
        lineup.running(figures, with_drives, Layout(1, 4, Scheme(2, 1)), ()) as on_drives,
        lineup.running(figures, options, Layout(1), kinds) as single,
    ):
        uvloop.run(_measure(figures, options, [*single, *on_drives]))


async def _measure(figures: Figures, options: Options, stores: Sequence[LocalStore]) -> None:
    say("  idling")
    await asyncio.sleep(_SETTLE_S)
    for _ in range(options.runs):
        await asyncio.to_thread(os.sync)  # The kernel does not count a write to a dirty page.
        await asyncio.gather(*(_observe(figures, store) for store in stores))
    for store in stores:
        memory = {
            "memory in MiB": usage.memory_mib(store.pids()),
            "anonymous MiB": usage.proportional_anonymous_mib(store.pids()),
        }
        figures.add_for_store(store.name, f"{store.layout}: idle", memory)
    say("  sending requests after pauses")
    body = make_bodies(4 * KIB)[0]
    for run in range(options.runs * max(1, int(_PAUSES * options.scale))):
        for method, request in (("PUT", Client.put), ("GET", Client.get)):
            await asyncio.sleep(_PAUSE_S)
            for store in lineup.in_turn(stores, run):
                with closing(store.client()) as client:
                    start_s = time.perf_counter()
                    await request(client, f"paused{run}", body)
                    took_ms = 1000 * (time.perf_counter() - start_s)
                name = f"{store.layout}: {method} 4 KiB after a pause"
                figures.add_for_store(store.name, name, {"ms": took_ms})


async def _observe(figures: Figures, store: LocalStore) -> None:
    pids = store.pids()
    wake_ups, written_bytes = usage.wake_ups(pids), usage.written_bytes(pids)
    cpu_s, start_s = usage.cpu_s(pids), time.monotonic()
    await asyncio.sleep(_WINDOW_S)
    seconds = time.monotonic() - start_s
    values = {
        "% of a core": 100 * (usage.cpu_s(pids) - cpu_s) / seconds,
        "wake-ups/s": (usage.wake_ups(pids) - wake_ups).total() / seconds,
        "bytes written/s": (usage.written_bytes(pids) - written_bytes) / seconds,
    }
    figures.add_for_store(store.name, f"{store.layout}: idle", values)
