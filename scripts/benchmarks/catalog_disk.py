"""Compares one node on a modelled hard disk with one that has only its ``--blob-dir`` there.

The second node's data directory is on this machine's own disk, which stands for an SSD. The bucket
has empty objects, among which the clients write and read objects of 100 KiB. A cold load begins
with an empty page cache. It is short, so the catalog acts like one that exceeds memory.
"""

import os
import random
from contextlib import closing
from itertools import product
from pathlib import Path
from statistics import median
from typing import Final
from urllib.parse import quote

import uvloop

from benchmarks.figures import Figures, Options
from benchmarks.fill import KEYS_PER_PREFIX, fill, key_of
from benchmarks.local_store import BUCKET, Layout, StartFailed
from benchmarks.slow_store import Send, SlowStore, enter_mount_namespace, started
from sos.admin.client import AdminUnreachable
from sos.base.limits import KIB
from sos.tools.checkers.bench.client import RequestFailed
from sos.tools.checkers.prove.client import Connection, HttpResponse
from tests.support.faults.hard_disk import FLUSH_S
from tests.support.s3.steady_load import TIMEOUT_S

_LAYOUTS: Final = {"all on the hard disk": Layout(1), "--blob-dir": Layout(1, has_blob_dir=True)}
_OBJECTS: Final = 2_000_000
_REQUESTS: Final = 100
_CLIENTS: Final = 4
_BODY: Final = os.urandom(100 * KIB)


def measure(figures: Figures, options: Options) -> None:
    enter_mount_namespace()
    for name, layout in _LAYOUTS.items():
        try:
            with started("sos", layout, options, None) as store:
                uvloop.run(_measure(figures, options, name, store))
        except (StartFailed, RequestFailed, AdminUnreachable, OSError) as error:
            figures.problems.append(f"the figures for {name} are incomplete: {error}")


async def _measure(figures: Figures, options: Options, name: str, store: SlowStore) -> None:
    count = max(int(_OBJECTS * options.scale), 2 * KEYS_PER_PREFIX)
    with closing(store.local.client()) as client:
        await client.request("DELETE", str(store.local.s3_ports[0]))  # from ``wait_ready``
        await client.request("PUT", key_of(0))
    store.local.terminate_nodes()
    fill(store.local.data_directory(0) / "catalog", BUCKET, count)
    loads = {"PUT": _put, "GET": _get, "LIST": _list}
    for run, (method, send) in product(range(options.runs), loads.items()):
        numbers = random.Random(run).sample(range(count - KEYS_PER_PREFIX), _REQUESTS)
        await _start_cold(store)
        cold = await _run(store, send, numbers)
        figures.add_for_store(name, f"cold {method}", cold)
        if not (store.local.layout.has_blob_dir or cold["hard disk reads each"]):
            figures.problems.append(f"the catalog was still cached for {method}")
        if send is _put:
            figures.add_for_store(name, "cached PUT", await _run(store, send, numbers))
        store.local.terminate_nodes()


async def _start_cold(store: SlowStore) -> None:
    for volume in store.volumes:
        volume.unmount()
        volume.mount()
    store.local.restart_killed_node(0)
    await store.local.wait_ready()
    await store.settled_status()
    _evict(store.local.data_directory(0) / "catalog")  # The start has read it, to verify it.


def _evict(directory: Path) -> None:
    for path in directory.rglob("data.mdb"):
        with path.open("rb") as file:
            os.fsync(file)
            os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)


async def _run(store: SlowStore, send: Send, numbers: list[int]) -> dict[str, float]:
    """Return the figures of a load. Disk time includes the pages that it leaves dirty."""
    before = await store.synced_usage()
    store.set_flush_s(FLUSH_S)
    load = store.load(send, clients=_CLIENTS, numbers=random.sample(numbers, len(numbers)))
    await load.run()
    usage = await store.synced_usage() - before
    store.set_flush_s(None)
    if load.failures:
        raise RequestFailed(str(dict(load.failures)))
    return {
        "per s": len(numbers) / load.elapsed_s,
        "median ms": 1000 * median(load.durations_s),
        "hard disk ms each": 1000 * usage["busy_s"] / len(numbers),
        "hard disk reads each": usage["read_count"] / len(numbers),
    }


async def _put(connection: Connection, number: int) -> HttpResponse:
    path = f"/{BUCKET}/{key_of(number)}"
    return await connection.request("PUT", path, body=_BODY, timeout_s=TIMEOUT_S)


async def _get(connection: Connection, number: int) -> HttpResponse:
    response = await connection.request("GET", f"/{BUCKET}/{key_of(number)}", timeout_s=TIMEOUT_S)
    assert response.status != 200 or response.body == _BODY
    return response


async def _list(connection: Connection, number: int) -> HttpResponse:
    query = f"list-type=2&start-after={quote(key_of(number), safe='')}"
    response = await connection.request("GET", f"/{BUCKET}", query=query, timeout_s=TIMEOUT_S)
    assert response.status != 200 or response.body.count(b"<Key>") == KEYS_PER_PREFIX
    return response
