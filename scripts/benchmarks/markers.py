"""The ``markers`` scenario: a listing finds the one key that follows a million delete markers.

A second connection reads that key meanwhile, which shows whether the listing delays other requests.
"""

import asyncio
import base64
import hashlib
import time
from collections.abc import Sequence
from contextlib import closing
from statistics import median
from typing import Final
from urllib.parse import quote

import uvloop

from benchmarks import lineup
from benchmarks.figures import Figures, Options
from benchmarks.local_store import Layout, LocalStore
from sos.tools.checkers.bench.client import Client, xml_text

_MARKERS: Final = 1_000_000
_BATCH: Final = 1000
_KEY: Final = "sales/last"
_READ_PAUSE_S: Final = 0.01
_VERSIONING: Final = b"<VersioningConfiguration><Status>Enabled</Status></VersioningConfiguration>"


def measure(figures: Figures, options: Options) -> None:
    with lineup.running(figures, options, Layout(1)) as stores:
        uvloop.run(_measure(figures, options, stores))


async def _measure(figures: Figures, options: Options, stores: Sequence[LocalStore]) -> None:
    batches = max(1, int(_MARKERS * options.scale) // _BATCH)
    for store in stores:
        with closing(store.client()) as client:
            await _fill(client, batches)
    for run in range(options.runs):
        for store in lineup.in_turn(stores, run):
            with closing(store.client()) as lister, closing(store.client()) as reader:
                listing = asyncio.create_task(_find_key(lister))
                reads_ms = await _read_until(reader, listing)
            seconds, pages = listing.result()
            values = {
                "s": seconds,
                "pages": pages,
                "GET p50 ms": median(reads_ms),
                "slowest GET ms": max(reads_ms),
            }
            figures.add_for_store(store.name, f"LIST past {batches * _BATCH:,} markers", values)


async def _fill(client: Client, batches: int) -> None:
    await client.request("PUT", query="versioning=", body=_VERSIONING)
    await client.request("PUT", _KEY, body=b"x")
    for batch in range(batches):
        keys = (f"sales/day{batch:04}/part{number:04}" for number in range(_BATCH))
        objects = "".join(f"<Object><Key>{key}</Key></Object>" for key in keys)
        body = f"<Delete><Quiet>true</Quiet>{objects}</Delete>".encode()
        md5 = base64.b64encode(hashlib.md5(body).digest()).decode()
        await client.request("POST", query="delete=", body=body, headers=(("content-md5", md5),))


async def _find_key(client: Client) -> tuple[float, int]:
    """Return the seconds and the pages until the listing shows the key."""
    start_s = time.monotonic()
    pages = 0
    query = first = "list-type=2&max-keys=1&prefix=sales"
    while True:
        page = (await client.request("GET", query=query)).body.decode()
        pages += 1
        if xml_text(page, "Key") == _KEY:
            return time.monotonic() - start_s, pages
        token = xml_text(page, "NextContinuationToken")
        assert token, "the listing ended without the key"
        query = f"continuation-token={quote(token, safe='')}&{first}"


async def _read_until(client: Client, listing: asyncio.Task[tuple[float, int]]) -> list[float]:
    reads_ms = []
    while not listing.done():
        start_s = time.monotonic()
        await client.request("GET", _KEY)
        reads_ms.append(1000 * (time.monotonic() - start_s))
        await asyncio.sleep(_READ_PAUSE_S)
    return reads_ms
