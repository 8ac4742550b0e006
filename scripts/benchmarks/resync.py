"""The ``resync`` scenario of ``bench.py``: how fast a restarted node pulls the blobs it missed.

The client load does not saturate the machine. Each connection alternates 4 KiB PUTs and GETs, one
every ``_EVERY_S``.
"""

import asyncio
import json
import os
import tempfile
import time
from collections.abc import AsyncIterator, Iterable
from contextlib import ExitStack, asynccontextmanager
from itertools import count, product
from pathlib import Path
from typing import Any, Final

import uvloop
from _host import cores_awake

from benchmarks.figures import Figures, Options
from tests.support.cluster.nodes import ROOT_ACCESS_KEY, ROOT_SECRET_KEY, Cluster, TestNode
from tests.support.s3.load_client import Connection, ConnectionLost, Credentials

KIB: Final = 1024
MIB: Final = 1024 * KIB
_KEYS: Final = Credentials(access_key=ROOT_ACCESS_KEY, secret_key=ROOT_SECRET_KEY)
_EVERY_S: Final = 0.02
_CONNECTIONS: Final = 4
_MEMORY: Final = Path("/dev/shm")  # Stands in for a separate machine's disk.


class Foreground:
    """A client load that continues whatever happens to the cluster."""

    def __init__(self, nodes: Iterable[TestNode], bucket: str) -> None:
        self.failed = 0
        self._bucket = bucket
        self._ports = [node.s3_port for node in nodes]
        self._body = os.urandom(4 * KIB)

    @asynccontextmanager
    async def running(self) -> AsyncIterator[Foreground]:
        tasks = [asyncio.create_task(self._one(n)) for n in range(_CONNECTIONS)]
        try:
            with cores_awake():
                yield self
            for task in tasks:
                if task.done():
                    task.result()
        finally:
            for task in tasks:
                task.cancel()
            await asyncio.gather(*tasks, return_exceptions=True)

    async def _one(self, number: int) -> None:
        client = Connection("127.0.0.1", self._ports[number % len(self._ports)], _KEYS)
        begin = time.perf_counter()
        for n in count():
            method = "PUT" if n % 2 == 0 else "GET"
            path = f"{self._bucket}/foreground/{number}/{n - n % 2}"
            await self._until_answered(client, method, path)
            begin = max(begin + _EVERY_S, time.perf_counter() - 1.0)
            await asyncio.sleep(max(begin - time.perf_counter(), 0))

    async def _until_answered(self, client: Connection, method: str, path: str) -> None:
        """Send a request, retrying up to three times on failure as an S3 client would."""
        for attempt in range(4):
            try:
                answer = await client.request(
                    method, path, body=self._body if method == "PUT" else b""
                )
            except ConnectionLost, TimeoutError:
                answer = None
            if answer is not None and answer.status == 200:
                assert method == "PUT" or answer.body == self._body
                return
            await asyncio.sleep(0.1 * 2**attempt)
        self.failed += 1


async def write_objects(nodes: list[TestNode], path: str, *, size_bytes: int, total: int) -> None:
    body = os.urandom(size_bytes)
    numbers = iter(range(total))

    async def writer(n: int) -> None:
        client = Connection("127.0.0.1", nodes[n % len(nodes)].s3_port, _KEYS)
        for number in numbers:
            answer = await client.request("PUT", f"{path}/{number:06d}", body=body, timeout_s=120)
            assert answer.status == 200, (answer.status, answer.body[:300])
        client.close()

    await asyncio.gather(*(writer(n) for n in range(8)))


def _resync_events(nodes: Iterable[TestNode], since: dict[str, int]) -> list[dict[str, Any]]:
    """Return the resync log events after the offsets in ``since``, and advance the offsets.

    Each line is read only once, because this shares the event loop with the client load.
    """
    found: list[dict[str, Any]] = []
    for node in nodes:
        with node.log_path.open("rb") as file:
            file.seek(since[node.name])
            lines = [line for line in file.read().splitlines(keepends=True) if line.endswith(b"\n")]
        since[node.name] += sum(map(len, lines))
        found += [json.loads(line) for line in lines if b'"core.resync.' in line]
    return found


async def _restart_and_resync(
    cluster: Cluster, victim: TestNode, total: int, *, is_separate: bool
) -> dict[str, Any]:
    """Start ``victim``, and return the figures of the jobs that copy its ``total`` blobs."""
    since = {node.name: node.log_path.stat().st_size for node in cluster.nodes}
    survivors = [node for node in cluster.nodes if node is not victim]
    cluster.start_node(victim)
    if is_separate:
        _set_idle_priority(victim)
    begun: float | None = None
    copied = {"blobs_done": 0, "bytes_done": 0}
    end = time.perf_counter() + 600
    while time.perf_counter() < end:
        entries = [
            e
            for e in _resync_events(survivors, since)
            if str(e.get("member", "")).startswith(f"{victim.name}@")
        ]
        events = {e["event"] for e in entries}
        if begun is None and "core.resync.started" in events:
            begun = time.perf_counter()
        for entry in entries:
            if entry["event"] == "core.resync.done":
                copied = {name: count + entry[name] for name, count in copied.items()}
        if begun is not None and copied["blobs_done"] >= total:
            return {**copied, "seconds": time.perf_counter() - begun}
        await asyncio.sleep(0.02)
    raise AssertionError(f"{victim.name} is not back")


def _add_rate(figures: Figures, name: str, done: dict[str, Any], total: int) -> None:
    assert done["blobs_done"] >= total, (done, total)
    figures.add(name, done["bytes_done"] / MIB / done["seconds"], "MiB/s")
    figures.add(f"{name}: objects", done["blobs_done"] / done["seconds"], "/s")


async def make_bucket(node: TestNode, path: str) -> None:
    client = Connection("127.0.0.1", node.s3_port, _KEYS)
    await client.request("PUT", path)
    client.close()


def measure(figures: Figures, options: Options) -> None:
    uvloop.run(_measure(figures, options.directory, options.runs, options.scale))


async def _measure(figures: Figures, directory: Path, runs: int, scale: float) -> None:
    """Measure how fast a restarted node pulls the blobs that it missed, without and with clients.

    The node first shares disk and CPUs with the others, then simulates a separate machine: its
    files are in memory, and it gets only idle CPU time. Each round uses a new cluster under
    ``directory``, because earlier rounds' blobs would lengthen the comparison.
    """
    sizes = (
        ("16 MiB", 16 * MIB, max(4, int(64 * scale))),
        ("64 KiB", 64 * KIB, max(100, int(5000 * scale))),
    )
    for is_separate in (False, True) if _MEMORY.is_dir() else (False,):
        for (size, size_bytes, total), number in product(sizes, range(1 + runs)):
            name = f"resync of {size} blobs{' to another machine' if is_separate else ''}"
            async with _cluster_with_node_down(directory, is_separate=is_separate) as cluster:
                *others, victim = cluster.nodes
                await make_bucket(others[0], "/benchresync")
                await write_objects(
                    others, "/benchresync/missed", size_bytes=size_bytes, total=total
                )
                # Flush earlier rounds' writes, so that they do not compete with the resync.
                await asyncio.to_thread(os.sync)
                if number == 0:
                    done = await _restart_and_resync(
                        cluster, victim, total, is_separate=is_separate
                    )
                    _add_rate(figures, f"{name}, no clients", done, total)
                    continue
                async with Foreground(others, "/benchresync").running() as load:
                    done = await _restart_and_resync(
                        cluster, victim, total, is_separate=is_separate
                    )
                _add_rate(figures, name, done, total)
                figures.add(f"{name}: requests failed for good", load.failed, "")


@asynccontextmanager
async def _cluster_with_node_down(directory: Path, *, is_separate: bool) -> AsyncIterator[Cluster]:
    """Yield a new cluster whose last node is killed. ``is_separate`` puts its files in memory.

    The cluster's files are emptied afterwards and removed together with ``directory``.
    """
    with ExitStack() as stack:
        home = tempfile.mkdtemp(prefix="resync-", dir=directory)
        stack.callback(_empty_files, Path(home))
        own = home
        if is_separate:
            own = stack.enter_context(tempfile.TemporaryDirectory(prefix="sos-bench-", dir=_MEMORY))
        cluster = stack.enter_context(Cluster(Path(home), test_mode=False))
        *others, victim = cluster.nodes
        victim.data = Path(own) / victim.name
        await asyncio.to_thread(cluster.start)
        await asyncio.to_thread(cluster.wait_in_sync)
        await asyncio.to_thread(victim.kill)
        await asyncio.to_thread(cluster.wait_ready, others)
        yield cluster


def _empty_files(directory: Path) -> None:
    """Free the space but keep the files, because removing them would slow the next round.

    For minutes after a removal, ext4 without a journal skips each removed inode whenever it creates
    a file (``recently_deleted`` in fs/ext4/ialloc.c). That doubles the CPU time of storing a small
    blob.
    """
    for path in directory.rglob("*"):
        if path.is_file():
            os.truncate(path, 0)


def _set_idle_priority(node: TestNode) -> None:
    """Restrict a just-started node and its future child processes to idle CPU time."""
    assert node.process is not None
    os.sched_setscheduler(node.process.pid, os.SCHED_IDLE, os.sched_param(0))
