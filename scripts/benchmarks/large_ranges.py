"""The ``large_ranges`` scenario: the CPU time of a seek in an object of 10,000 parts.

Each request reads 1,000 bytes and disconnects. A video player asks for an open range, to the end.
"""

import asyncio
from collections.abc import Sequence
from contextlib import closing, suppress
from random import Random
from typing import Final

import uvloop

from benchmarks import lineup, usage
from benchmarks.figures import Figures, Options
from benchmarks.fill_parts import fill_parts
from benchmarks.local_store import BUCKET, WAIT_S, Layout, LocalStore, until
from sos.admin.client import AdminUnreachable
from sos.base.limits import PARTS_MAX
from sos.tools.checkers.bench.client import WrongResponse
from sos.tools.checkers.prove.client import signed_head

_KEY: Final = "video"
_PART_BYTES: Final = 20_000_000
_READ_BYTES: Final = 1000
_REQUESTS: Final = 20  # Of each kind in a round.
_SETTLE_S: Final = 0.1  # The server notices the last disconnection within this time.


def measure(figures: Figures, options: Options) -> None:
    with lineup.running(figures, options, Layout(1, drives=4), default=("sos",)) as stores:
        uvloop.run(_measure(figures, options, stores))


async def _measure(figures: Figures, options: Options, stores: Sequence[LocalStore]) -> None:
    parts = min(max(1, int(PARTS_MAX * options.scale)), PARTS_MAX)
    random = Random(0)
    # Each open range spans at least 99% of the object.
    offsets = [random.randrange(parts * _PART_BYTES // 100) for _ in range(_REQUESTS)]
    for store in stores:
        await _fill(store, parts)
        await _take_turn(store, offsets, is_open=False)  # Warms the caches.
    for run in range(options.runs):
        for store in lineup.in_turn(stores, run):
            closed_ms = await _take_turn(store, offsets, is_open=False)
            open_ms = await _take_turn(store, offsets, is_open=True)
            figures.add_for_store(store.name, "Closed range", {"CPU ms": closed_ms})
            values = {"CPU ms": open_ms, "times a closed range": open_ms / closed_ms}
            figures.add_for_store(store.name, f"Open range of {parts:,} parts", values)


async def _fill(store: LocalStore, parts: int) -> None:
    await until(lambda: _is_settled(store), "the store has a scheme")
    store.terminate_nodes()
    drives = [store.directory / f"n{number}" for number in range(store.layout.drives)]
    fill_parts(drives, BUCKET, _KEY, parts, _PART_BYTES)
    store.restart_killed_node(0)
    await until(lambda: _is_settled(store), "the filled store is compared", 5 * WAIT_S)


def _is_settled(store: LocalStore) -> bool:
    with suppress(AdminUnreachable):
        status = store.status()
        is_compared = status.get("blobs_at_risk") == 0
        return is_compared and status["replication"]["erasure"] == "2+1"
    return False


async def _take_turn(store: LocalStore, offsets: Sequence[int], *, is_open: bool) -> float:
    """Return the store's CPU milliseconds per request."""
    pids = store.pids()
    before_s = usage.cpu_s(pids)
    for first in offsets:
        async with asyncio.timeout(WAIT_S):
            await _get(store, f"bytes={first}-{'' if is_open else first + _READ_BYTES - 1}")
    await asyncio.sleep(_SETTLE_S)
    return 1000 * (usage.cpu_s(pids) - before_s) / len(offsets)


async def _get(store: LocalStore, byte_range: str) -> None:
    port = store.s3_ports[0]
    request = signed_head(
        store.keys,
        method="GET",
        host=f"{store.host}:{port}",
        path=f"/{BUCKET}/{_KEY}",
        headers=(("range", byte_range),),
    )
    reader, writer = await asyncio.open_connection(store.host, port)
    with closing(writer):
        writer.write(request)
        head = await reader.readuntil(b"\r\n\r\n")
        if not head.startswith(b"HTTP/1.1 206") or any(await reader.readexactly(_READ_BYTES)):
            raise WrongResponse(f"{store.name} did not return {byte_range}: {head!r}")
