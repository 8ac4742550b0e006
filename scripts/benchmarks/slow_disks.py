"""Measures stores on modelled hard disks. Clients do not retry.

Each load gets a new store, because SOS adapts to the disks that it has seen. Disk time is the
model's service time, so it depends little on this machine. SOS has its default redundancy, which is
2+1 on four drives and three replicas on three nodes. MinIO has one parity drive.
"""

import asyncio
import base64
import json
import os
import time
from collections.abc import Awaitable, Callable, Mapping
from contextlib import ExitStack, closing
from functools import partial
from itertools import cycle, product
from pathlib import Path
from statistics import mean, median
from typing import Final

import uvloop
from _environment import say

from benchmarks.figures import Figures, Options
from benchmarks.local_store import BUCKET, Layout, StartFailed, until
from benchmarks.slow_store import SlowStore, enter_mount_namespace, started
from benchmarks.usage import cpu_s
from sos.admin.client import AdminUnreachable
from sos.base.limits import KIB, MIB
from sos.catalog.schema.replicas.erasure import ENCODED_BYTES_MIN
from sos.shared.redundancy import Scheme
from sos.tools.checkers.bench.client import RequestFailed
from sos.tools.checkers.prove.client import Connection, ConnectionLost, HttpResponse
from tests.support.faults.hard_disk import FLUSH_S
from tests.support.faults.slow_disks import SlowVolume
from tests.support.faults.volumes import run
from tests.support.s3.steady_load import (
    TIMEOUT_S,
    Objects,
    SteadyLoad,
    element,
    running,
    scattered_key,
)

Results = dict[str, float]  # by unit
_LAYOUTS: Final = {
    "4-drives": Layout(1, 4, Scheme(2, 1)),
    "1-node": Layout(1),
    "3-nodes": Layout(3, 1, Scheme(2, 1)),
}
_CACHED_OBJECTS: Final = 20
_THINK_S: Final = 0.2  # between two requests of a light client
_MARGIN_S: Final = 2.0  # of load before and after a pause
_SPIN_UP_S: Final = 8.0
_START_OBJECTS: Final = 200_000
_BATCH_OBJECTS: Final = 1000
_REBUILT_OBJECTS_MIN: Final = 200  # Fewer can be rebuilt between two polls.
_REBUILD_S: Final = 600.0
_PARTS: Final = 40
_PART_BYTES: Final = 8 * MIB


def measure(figures: Figures, options: Options) -> None:
    enter_mount_namespace()
    layouts = [_LAYOUTS[name] for name in options.layouts or ["4-drives"]]
    kinds = options.stores or ("sos", "minio")
    for _, layout, load, kind in product(
        range(options.runs), layouts, options.loads or _LOADS, kinds
    ):
        title = f"{layout}, {load}"
        if (load, kind) == ("start", "minio"):
            say(f"{title}: MinIO is left out, because the fill needs transactions")
            continue
        if load.startswith("rebuild") and layout.drives == 1:
            say(f"{title}: left out, because this load replaces one of several drives")
            continue
        try:
            with started(kind, layout, options, 1024 * MIB if load == "parts" else None) as store:
                results = uvloop.run(_LOADS[load](store, options))
                figures.add_for_store(store.local.name, title, results)
                say(f"  {title}: " + "; ".join(f"{unit} {n:.4g}" for unit, n in results.items()))
        except (StartFailed, RequestFailed, AdminUnreachable, ConnectionLost, OSError) as error:
            figures.problems.append(f"{title} has no figures for {kind}: {error}")


async def _flushes(flush_s: float, store: SlowStore, options: Options) -> Results:
    loads = await _mixed(store)
    return await _observe(store, loads, partial(asyncio.sleep, options.seconds), flush_s)


async def _pause(store: SlowStore, options: Options) -> Results:
    return await _observe(store, await _mixed(store), partial(_hold, store.volumes, _SPIN_UP_S))


async def _dd(store: SlowStore, options: Options) -> Results:
    """Another program rewrites and syncs 256 MiB on each disk, again and again."""

    async def rewrite(volume: SlowVolume) -> None:
        directory = volume.target / "lost+found"  # Both stores ignore it.
        directory.mkdir()
        operands = ("if=/dev/zero", f"of={directory}/other", "bs=1M", "count=256")
        end_s = time.monotonic() + options.seconds
        while time.monotonic() < end_s:
            await asyncio.to_thread(run, "dd", *operands, "conv=notrunc,fsync")

    loads = await _mixed(store)
    return await _observe(store, loads, lambda: asyncio.gather(*map(rewrite, store.volumes)))


async def _overload(store: SlowStore, options: Options) -> Results:
    """256 clients write to disks whose flushes take 600 ms."""
    loads = await _mixed(store, writers=256)
    results = await _observe(store, loads, partial(asyncio.sleep, options.seconds), 0.6)
    failures = (failure for load in loads.values() for failure in load.failures.elements())
    return results | {"failed with SlowDown": sum(" SlowDown" in text for text in failures)}


async def _hang(size_bytes: int, store: SlowStore, options: Options) -> Results:
    """The leader's disk hangs. Of three nodes, each has one client, also the leader."""
    puts = _puts(store, size_bytes, clients=3, pause_s=_THINK_S)
    hang = partial(_hold, [await store.leader_volume()], options.seconds)
    results = await _observe(store, {"PUT": puts}, hang)
    return results | {"longest pause, s": puts.longest_gap_s}


async def _put_cost(store: SlowStore, options: Options) -> Results:
    puts = _puts(store, 100 * KIB, clients=16)
    results = await _observe(store, {"PUT": puts}, partial(asyncio.sleep, options.seconds))
    usage = await store.synced_usage()
    if puts.succeeded:
        results["disk ms per PUT"] = 1000 * usage["busy_s"] / len(puts.succeeded)
        results["flushes per PUT"] = usage["flush_count"] / len(puts.succeeded)
    return results


async def _parts(store: SlowStore, options: Options) -> Results:
    """Upload ten parts at a time, as the AWS tools do. Later encoding is not counted."""
    local = store.local
    path = f"/{BUCKET}/parts"
    body = os.urandom(_PART_BYTES)
    with closing(Connection(local.host, local.s3_ports[0], local.keys)) as connection:
        upload = element(await connection.request("POST", path, query="uploads="), "UploadId")

    async def send(connection: Connection, number: int) -> HttpResponse:
        query = f"partNumber={number + 1}&uploadId={upload}"
        return await connection.request("PUT", path, query=query, body=body, timeout_s=TIMEOUT_S)

    parts = store.load(send, clients=10, numbers=range(max(round(_PARTS * options.scale), 1)))
    await store.synced_usage()
    store.set_flush_s(FLUSH_S)
    await parts.run()
    await asyncio.sleep(_MARGIN_S)  # The last replica can follow the acknowledgement.
    written_bytes = (await store.synced_usage())["write_bytes"]
    results = _summary({"part": parts})
    if parts.succeeded:
        results["bytes written per byte"] = written_bytes / (len(parts.succeeded) * _PART_BYTES)
    return results


async def _start(store: SlowStore, options: Options) -> Results:
    """Start with objects of 100 bytes and an empty page cache, until all members are in sync."""
    put = {"op": "put", "data": base64.b64encode(b"x" * 100).decode()}

    async def send(connection: Connection, batch: int) -> HttpResponse:
        numbers = range(batch * _BATCH_OBJECTS, (batch + 1) * _BATCH_OBJECTS)
        operations = [put | {"key": scattered_key(number)} for number in numbers]
        body = json.dumps({"operations": operations}).encode()
        return await connection.request(
            "POST", f"/{BUCKET}", query="sos-transaction=", body=body, timeout_s=TIMEOUT_S
        )

    batches = max(round(_START_OBJECTS * options.scale / _BATCH_OBJECTS), 1)
    await store.send_all(send, batches, clients=2)
    await store.settled_status()
    store.local.terminate_nodes()
    for volume in store.volumes:
        volume.unmount()
        volume.mount()
    store.set_flush_s(FLUSH_S)
    began_s = time.monotonic()
    for node in range(store.local.nodes):
        store.local.restart_killed_node(node)
    await store.settled_status()
    busiest = max((volume.usage() for volume in store.volumes), key=lambda usage: usage["busy_s"])
    return {
        "objects": batches * _BATCH_OBJECTS,
        "s": time.monotonic() - began_s,
        "disk s of the busiest disk": busiest["busy_s"],
        "reads of that disk": busiest["read_count"],
    }


async def _rebuild(size_bytes: int, count: int, store: SlowStore, options: Options) -> Results:
    """Replace the last drive, and start with an empty page cache.

    The rate covers the time from the first fragment to the last. The costs are those of all drives,
    and count until the store has no work left. MinIO's fragments are smaller, because it uses 3+1.
    """
    local = store.local
    replaced = store.volumes[-1]
    count = max(round(count * options.scale), _REBUILT_OBJECTS_MIN)
    objects = Objects(f"/{BUCKET}/rebuilt", size_bytes)
    await store.send_all(objects.put, count, clients=4)
    await until(store.is_at_rest, "all objects are in place", _REBUILD_S)
    local.terminate_nodes()
    sizes = [_stored_bytes(path) for path in store.fragments(replaced)]
    replaced.replace()
    for volume in store.volumes:
        volume.unmount()
        volume.mount()
    local.restart_killed_node(0)

    def missing_count() -> int:
        return len(sizes) - len(store.fragments(replaced))

    await until(lambda: missing_count() < len(sizes), "the rebuild begins", _REBUILD_S)
    store.set_flush_s(FLUSH_S)
    began_s = time.monotonic()
    began_cpu_s = cpu_s(local.pids())
    if (fragments := missing_count()) <= 0:
        raise RequestFailed("the rebuild was too short to measure: raise --scale")
    await until(lambda: missing_count() <= 0, "the drive has its fragments", _REBUILD_S)
    took_s = time.monotonic() - began_s
    await until(store.is_at_rest, "all fragments are recorded", _REBUILD_S)
    used_cpu_s = cpu_s(local.pids()) - began_cpu_s
    usage = await store.synced_usage()
    store.set_flush_s(None)
    await store.send_all(objects.get, count, clients=4)
    return {
        "fragments": fragments,
        "fragments per s": fragments / took_s,
        "MB/s": fragments * mean(sizes) / took_s / 1e6,
        "flushes per fragment": usage["flush_count"] / fragments,
        "CPU ms per fragment": 1000 * used_cpu_s / fragments,
        "disk ms per fragment": 1000 * usage["busy_s"] / fragments,
        "bytes written per byte": usage["write_bytes"] / (fragments * mean(sizes)),
    }


def _stored_bytes(path: Path) -> int:
    return sum(file.stat().st_size for file in (path, *path.rglob("*")) if file.is_file())


def _puts(store: SlowStore, size_bytes: int, *, clients: int, pause_s: float = 0) -> SteadyLoad:
    objects = Objects(f"/{BUCKET}/{size_bytes}", size_bytes)
    return store.load(objects.put, clients=clients, pause_s=pause_s)


async def _mixed(store: SlowStore, writers: int = 4) -> dict[str, SteadyLoad]:
    cached = Objects(f"/{BUCKET}/cached", 4 * KIB)
    await store.send_all(cached.put, _CACHED_OBJECTS, clients=4)
    await store.send_all(cached.get, _CACHED_OBJECTS, clients=4)
    numbers = cycle(range(_CACHED_OBJECTS))
    return {
        "PUT 100 KiB": _puts(store, 100 * KIB, clients=writers),
        "PUT 4 KiB": _puts(store, 4 * KIB, clients=2, pause_s=_THINK_S),
        "GET": store.load(cached.get, clients=2, numbers=numbers, pause_s=_THINK_S),
    }


async def _hold(volumes: list[SlowVolume], seconds: float) -> None:
    await asyncio.sleep(_MARGIN_S)
    with ExitStack() as pauses:
        for volume in volumes:
            pauses.enter_context(volume.paused())
        await asyncio.sleep(seconds)
    await asyncio.sleep(_MARGIN_S)


async def _observe(
    store: SlowStore,
    loads: Mapping[str, SteadyLoad],
    event: Callable[[], Awaitable[object]],
    flush_s: float = FLUSH_S,
) -> Results:
    """Turn the delays on, and run the loads for as long as ``event`` takes."""
    await store.synced_usage()
    before = await store.settled_status()
    store.set_flush_s(flush_s)
    async with running(*loads.values()):
        await event()
    store.set_flush_s(FLUSH_S)
    results = _summary(loads)
    if after := await store.settled_status():
        results["new terms"] = after["term"] - before["term"]
    return results


def _summary(loads: Mapping[str, SteadyLoad]) -> Results:
    """Print the failures, and return the figures. Latencies are those of the successes."""
    results: Results = {"requests": 0, "failed": 0}
    for name, load in loads.items():
        results["requests"] += len(load.succeeded) + load.failures.total()
        results["failed"] += load.failures.total()
        results[f"{name} per s"] = len(load.succeeded) / load.elapsed_s
        if load.succeeded:
            results[f"median {name}, ms"] = 1000 * median(load.durations_s)
            results["slowest, s"] = max(results.get("slowest, s", 0), *load.durations_s)
        for failure, times in load.failures.most_common(3):
            say(f"  {name} failed {times} times: {failure}")
    return results


_LOADS: Final = {
    **{f"flush-{ms}ms": partial(_flushes, ms / 1000) for ms in (30, 150, 600, 1200)},
    "pause": _pause,
    "dd": _dd,
    "overload": _overload,
    "hang": partial(_hang, 4 * KIB),
    "hang-3mib": partial(_hang, 3 * MIB),
    "start": _start,
    "parts": _parts,
    "put-cost": _put_cost,
    "rebuild": partial(_rebuild, ENCODED_BYTES_MIN, 800),
    "rebuild-2mb": partial(_rebuild, 2_000_000, 400),
}
