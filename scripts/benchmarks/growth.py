"""The ``growth`` scenario: a single node with ever more objects, and with ever more connections.

Buckets of up to ten million empty objects are compared with an empty one. Each size has its own
node, and the nodes take turns, so that all see the same machine load. Requests go to random
places in the bucket. Even the "empty" bucket has one page of keys, for GET and LIST to read.
"""

import asyncio
import gc
import os
import random
import shutil
import time
from collections import defaultdict
from collections.abc import Awaitable, Callable, Sequence
from contextlib import ExitStack
from pathlib import Path
from typing import Final
from urllib.parse import quote

import uvloop
from _environment import say

from benchmarks.figures import Figures, Options
from benchmarks.fill import KEYS_PER_PREFIX, fill, key_of
from benchmarks.usage import process_tree, proportional_anonymous_mib
from sos.cluster.recovery.rebuild import declare_moved
from sos.host.storage.disk import OwnerPreservingDisk
from tests.support.cluster.nodes import ROOT_ACCESS_KEY, ROOT_SECRET_KEY, Cluster
from tests.support.s3.load_client import Connection, Credentials

_SIZES: Final = (0, 1_000_000, 10_000_000)
_CONNECTION_COUNTS: Final = (1, 4, 16, 64, 256, 512)
_KEYS: Final = Credentials(access_key=ROOT_ACCESS_KEY, secret_key=ROOT_SECRET_KEY)
_BUCKET: Final = "growth"
_BODY: Final = os.urandom(4096)
_PAGE_KEYS: Final = 1000
_TURNS: Final = 10  # The number of turns that each size has in a run.
_TURN_S: Final = 0.3
_LOAD_S: Final = 1.0
_START_S_MAX: Final = 300.0

Request = Callable[[Connection], Awaitable[None]]


def measure(figures: Figures, options: Options) -> None:
    gc.disable()  # A collection in the client would count as a slow response.
    try:
        uvloop.run(_measure_sizes(figures, options))
        uvloop.run(_measure_connections(figures, options))
    finally:
        gc.enable()


class _Node:
    """A single node with its data in ``directory``, and a bucket of ``size`` objects."""

    def __init__(self, stack: ExitStack, directory: Path, size: int) -> None:
        self.label = f"{size:,} objects"
        self.key_count = max(size, _PAGE_KEYS)
        self._cluster = stack.enter_context(Cluster(directory, count=1, test_mode=False))
        (self._node,) = self._cluster.nodes
        # Without a seed list, a reused directory can start on other ports.
        self._node.origin = ("--listen", f"127.0.0.1:{self._node.node_port}")
        self.data = self._node.data

    def start(self) -> float:
        """Start the node, and return the seconds until it serves S3."""
        start = time.perf_counter()
        self._cluster.start_node(self._node)
        self._cluster.wait(self._node.serves_s3, "the node serves S3", deadline_s=_START_S_MAX)
        return time.perf_counter() - start

    def stop(self) -> None:
        assert self._cluster.stop_node(self._node, deadline_s=60) == 0

    def kill(self) -> None:
        self._node.kill()

    def connect(self) -> Connection:
        return Connection("127.0.0.1", self._node.s3_port, _KEYS)

    def anonymous_mib(self) -> float:
        """Return the anonymous memory of all processes. A shared page counts once."""
        assert self._node.process is not None
        return proportional_anonymous_mib(process_tree(self._node.process.pid))

    async def put(self, connection: Connection) -> None:
        """Store a new empty object between two existing ones."""
        key = f"{key_of(random.randrange(self.key_count))}-{random.getrandbits(48):x}"
        await _request(connection, "PUT", key)

    async def get(self, connection: Connection) -> None:
        await _request(connection, "GET", key_of(random.randrange(self.key_count)))

    async def list_page(self, connection: Connection) -> None:
        first = random.randrange(self.key_count // KEYS_PER_PREFIX) * KEYS_PER_PREFIX
        query = f"list-type=2&start-after={quote(key_of(first)[:-1], safe='')}"
        assert (await _request(connection, "GET", query=query)).count(b"<Key>") == _PAGE_KEYS


async def _request(
    connection: Connection, method: str, key: str = "", *, query: str = "", body: bytes = b""
) -> bytes:
    path = f"/{_BUCKET}/{key}".removesuffix("/")
    response = await connection.request(method, path, query=query, body=body)
    assert response.status == 200, (method, path, response)
    return response.body


def _percentile_ms(latencies: Sequence[float], share: float) -> float:
    return sorted(latencies)[int(len(latencies) * share)] * 1e3


async def _filled_directory(cache: Path, size: int) -> Path:
    """Return the data directory of a stopped node with ``size`` objects. Create it if necessary."""
    filled, unfinished = cache / str(size), cache / "unfinished"
    if filled.exists():
        return filled
    say(f"  filling a bucket with {size:,} objects")
    shutil.rmtree(unfinished, ignore_errors=True)
    with ExitStack() as stack:
        node = _Node(stack, unfinished, size)
        node.start()
        connection = node.connect()
        await _request(connection, "PUT")
        await _request(connection, "PUT", key_of(0))
        connection.close()
        node.stop()
    fill(node.data / "catalog", _BUCKET, node.key_count)
    node.data.rename(filled)
    shutil.rmtree(unfinished)
    return filled


async def _measure_sizes(figures: Figures, options: Options) -> None:
    """Measure latency, memory and start-up time. The nodes run on copies of the filled ones."""
    cache = (options.filled_directory or options.directory / "filled").resolve()
    with ExitStack() as stack:
        nodes = []
        for size in sorted({int(size * options.scale) for size in _SIZES}):
            filled = await _filled_directory(cache, size)
            nodes.append(node := _Node(stack, options.directory / str(size), size))
            shutil.copytree(filled, node.data, ignore=shutil.ignore_patterns("*.sock"))
            declare_moved(OwnerPreservingDisk(), str(node.data))
        os.sync()  # Otherwise the first start would wait for the copy to reach the disk.
        for _ in range(options.runs):
            await _run_round(figures, nodes)


async def _run_round(figures: Figures, nodes: Sequence[_Node]) -> None:
    for node in nodes:
        figures.add(f"{node.label}: start after a clean stop", node.start(), "s")
    await _compare(figures, nodes, "PUT", _Node.put, percentiles=(50, 99))
    await _compare(figures, nodes, "GET", _Node.get, percentiles=(50,))
    await _compare(figures, nodes, "LIST", _Node.list_page, percentiles=(50,))
    for node in nodes:
        figures.add(f"{node.label}: anonymous memory", node.anonymous_mib(), "MiB")
    for node in nodes:
        node.kill()
    for node in nodes:
        figures.add(f"{node.label}: start after a kill", node.start(), "s")
        node.stop()


async def _compare(
    figures: Figures,
    nodes: Sequence[_Node],
    name: str,
    request: Callable[[_Node, Connection], Awaitable[None]],
    *,
    percentiles: Sequence[int],
) -> None:
    """Send requests to each node in turns, and compare with the first node."""
    connections = {node: node.connect() for node in nodes}
    latencies: dict[_Node, list[float]] = defaultdict(list)
    for _ in range(_TURNS):
        for node in random.sample(nodes, len(nodes)):
            await request(node, connections[node])  # This one connects, or wakes an idle node.
            end = time.perf_counter() + _TURN_S
            while (start := time.perf_counter()) < end:
                await request(node, connections[node])
                latencies[node].append(time.perf_counter() - start)
    for connection in connections.values():
        connection.close()
    for percentile in percentiles:
        values_ms = [_percentile_ms(latencies[node], percentile / 100) for node in nodes]
        for node, value_ms in zip(nodes, values_ms, strict=True):
            figure = f"{node.label}: {name} p{percentile}"
            figures.add(figure, value_ms, "ms")
            if node is not nodes[0]:
                figures.add(f"{figure} / that of an empty bucket", value_ms / values_ms[0], "x")


async def _measure_connections(figures: Figures, options: Options) -> None:
    """Measure throughput and p99 of 4 KiB PUTs and GETs, for each number of connections."""

    async def put(connection: Connection) -> None:
        await _request(connection, "PUT", f"{random.getrandbits(64):x}", body=_BODY)

    async def get(connection: Connection) -> None:
        assert await _request(connection, "GET", "read") == _BODY

    with ExitStack() as stack:
        node = _Node(stack, options.directory / "connections", 0)
        node.start()
        connections = [node.connect() for _ in range(max(_CONNECTION_COUNTS))]
        for connection in connections:
            stack.callback(connection.close)
        await _request(connections[0], "PUT")
        await _request(connections[0], "PUT", "read", body=_BODY)
        for _ in range(options.runs):
            for name, request in (("PUT", put), ("GET", get)):
                for count in _CONNECTION_COUNTS:
                    await asyncio.gather(*map(get, connections[:count]))  # Connect first.
                    rate, p99_ms = await _closed_loop(connections[:count], request)
                    figures.add(f"one node, {name} 4 KiB x{count}", rate, "/s")
                    figures.add(f"one node, {name} 4 KiB x{count}: p99", p99_ms, "ms")


async def _closed_loop(connections: Sequence[Connection], request: Request) -> tuple[float, float]:
    """Keep all connections busy for ``_LOAD_S``. Return requests per second, and p99 in ms."""
    latencies: list[float] = []
    start = time.perf_counter()

    async def repeat(connection: Connection) -> None:
        while (sent := time.perf_counter()) < start + _LOAD_S:
            await request(connection)
            latencies.append(time.perf_counter() - sent)

    await asyncio.gather(*map(repeat, connections))
    return len(latencies) / (time.perf_counter() - start), _percentile_ms(latencies, 0.99)
