"""The ``listing`` scenario: one connection to one node requests a page of 1,000 keys."""

import time
from collections.abc import Sequence
from contextlib import closing
from typing import Final

import uvloop

from benchmarks import lineup, usage
from benchmarks.figures import Figures, Options
from benchmarks.local_store import Layout, LocalStore
from sos.tools.checkers.bench.bucket import run_all
from sos.tools.checkers.bench.client import Client, WrongResponse

_KEYS: Final = 1000
_WRITERS: Final = 16
_REQUESTS: Final = 40


def measure(figures: Figures, options: Options) -> None:
    with lineup.running(figures, options, Layout(1)) as stores:
        uvloop.run(_measure(figures, options, stores))


async def _measure(figures: Figures, options: Options, stores: Sequence[LocalStore]) -> None:
    await run_all([_fill(store, writer) for store in stores for writer in range(_WRITERS)])
    requests = max(1, int(_REQUESTS * options.scale))
    for run in range(options.runs):
        for store in lineup.in_turn(stores, run):
            with closing(store.client()) as client:
                await _list(client)
                pids = store.pids()
                before_s, start_s = usage.cpu_s(pids), time.monotonic()
                for _ in range(requests):
                    await _list(client)
                seconds, cpu_s = time.monotonic() - start_s, usage.cpu_s(pids) - before_s
            values = {"requests/s": requests / seconds, "CPU ms": 1000 * cpu_s / requests}
            figures.add_for_store(store.name, f"LIST of {_KEYS:,} keys", values)


async def _fill(store: LocalStore, writer: int) -> None:
    with closing(store.client()) as client:
        for number in range(writer, _KEYS, _WRITERS):
            await client.request("PUT", f"listed{number:04}", body=b"x")


async def _list(client: Client) -> None:
    response = await client.request("GET", query="list-type=2&prefix=listed")
    if (keys := response.body.count(b"<Key>")) != _KEYS:
        raise WrongResponse(f"a listing has {keys} keys instead of {_KEYS}")
