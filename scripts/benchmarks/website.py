"""The ``website`` scenario: the CPU time of a website GET, against an anonymous S3 GET.

The loads alternate in short turns, because the machine's speed drifts. Garage has neither
anonymous S3 requests nor snapshots, so it has only the live website.
"""

import asyncio
import json
import time
from collections import Counter, defaultdict
from collections.abc import Sequence
from contextlib import ExitStack, closing
from typing import Final, NamedTuple

import uvloop

from benchmarks import lineup, usage
from benchmarks.figures import Figures, Options
from benchmarks.local_store import WAIT_S, WEBSITE_BUCKET, Layout, LocalStore
from sos.base.limits import KIB
from sos.tools.checkers.bench.bucket import run_all
from sos.tools.checkers.bench.client import Client, WrongResponse, make_bodies

_CONNECTIONS: Final = 16
_TURNS: Final = 12  # Of each load in a round.
_TURN_S: Final = 0.25
_PAGE, _DRAFT = make_bodies(4 * KIB)[:2]
_BASELINE: Final = "Anonymous S3 GET"


class _Load(NamedTuple):
    name: str
    store: LocalStore
    port: int
    host: str
    path: str


def measure(figures: Figures, options: Options) -> None:
    layout = Layout(1, has_website=True)
    with lineup.running(figures, options, layout, default=("sos", "garage")) as stores:
        uvloop.run(_measure(figures, options, stores))


async def _measure(figures: Figures, options: Options, stores: Sequence[LocalStore]) -> None:
    loads = [load for store in stores for load in await _prepare(store)]
    for load in loads:
        await _take_turn(load)  # Warms the caches.
    for _ in range(options.runs):
        cpu_ms = await _run_round(loads, max(1, int(_TURNS * options.scale)))
        baselines = {load.store: cpu_ms[load] for load in loads if load.name == _BASELINE}
        for load in loads:
            values = {"CPU ms": cpu_ms[load]}
            if load.store in baselines and load.name != _BASELINE:
                values["% of an S3 GET"] = 100 * cpu_ms[load] / baselines[load.store]
            figures.add_for_store(load.store.name, load.name, values)


async def _prepare(store: LocalStore) -> list[_Load]:
    port = store.website_ports[0]
    await _publish(store, WEBSITE_BUCKET, is_pinned=False)
    live = _Load("Website GET", store, port, f"{WEBSITE_BUCKET}.localhost", "/same/")
    if not store.is_sos:
        return [live]
    await _publish(store, "pinned", is_pinned=True)
    return [
        _Load(
            _BASELINE, store, store.s3_ports[0], store.host, f"/{WEBSITE_BUCKET}/same/index.html"
        ),
        live,
        _Load("Pinned website GET", store, port, "pinned.localhost", "/same/"),
        _Load("Pinned GET of an overwritten page", store, port, "pinned.localhost", "/edit/"),
    ]


async def _publish(store: LocalStore, bucket: str, *, is_pinned: bool) -> None:
    settings = "<IndexDocument><Suffix>index.html</Suffix></IndexDocument>"
    with closing(Client(store.as_store().endpoints[0], store.keys, bucket)) as client:
        if store.is_sos:  # Garage's launcher has created the bucket.
            await client.request("PUT")
            await client.request("DELETE", query="publicAccessBlock=")
            await client.request("PUT", query="policy=", body=_public_policy(bucket))
        await client.put("same/index.html", _PAGE)
        if is_pinned:
            await client.put("edit/index.html", _PAGE)
            await client.request("PUT", query="name=release&sos-snapshots=")
            await client.put("edit/index.html", _DRAFT)
            settings += "<Snapshot>release</Snapshot>"
        document = f"<WebsiteConfiguration>{settings}</WebsiteConfiguration>"
        await client.request("PUT", query="website=", body=document.encode())


def _public_policy(bucket: str) -> bytes:
    objects = f"arn:aws:s3:::{bucket}/*"
    reads = {"Effect": "Allow", "Principal": "*", "Action": "s3:GetObject", "Resource": objects}
    return json.dumps({"Version": "2012-10-17", "Statement": [reads]}).encode()


async def _run_round(loads: Sequence[_Load], turns: int) -> dict[_Load, float]:
    """Return the store's CPU milliseconds per request, for each load."""
    requests: Counter[_Load] = Counter()
    cpu_s: defaultdict[_Load, float] = defaultdict(float)
    for turn in range(turns):
        for load in lineup.in_turn(loads, turn):
            count, used_s = await _take_turn(load)
            requests[load] += count
            cpu_s[load] += used_s
    return {load: 1000 * cpu_s[load] / requests[load] for load in loads}


async def _take_turn(load: _Load) -> tuple[int, float]:
    """Return the number of requests, and the CPU seconds that the store used for them."""
    count = 0

    async def visit(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        nonlocal count
        while not count or time.monotonic() < end_s:
            await _get(load, reader, writer)
            count += 1

    with ExitStack() as stack:
        async with asyncio.timeout(WAIT_S):
            connections = []
            for _ in range(_CONNECTIONS):  # Connect first, to measure only requests.
                reader, writer = await asyncio.open_connection(load.store.host, load.port)
                stack.callback(writer.close)
                connections.append((reader, writer))
            await run_all([_get(load, *connection) for connection in connections])
            pids = load.store.pids()
            before_s, end_s = usage.cpu_s(pids), time.monotonic() + _TURN_S
            await run_all([visit(*connection) for connection in connections])
        return count, usage.cpu_s(pids) - before_s


async def _get(load: _Load, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    """Send an unsigned request, which the client of `sos bench` cannot do."""
    writer.write(f"GET {load.path} HTTP/1.1\r\nHost: {load.host}\r\n\r\n".encode())
    head = await reader.readuntil(b"\r\n\r\n")
    is_ok = head.startswith(b"HTTP/1.1 200")
    if not is_ok or await reader.readexactly(len(_PAGE.data)) != bytes(_PAGE.data):
        raise WrongResponse(f"{load.name}: {load.store.name} did not return the page: {head!r}")
