"""The ``transactions`` scenario of ``bench.py``: transactions, and the change feed's cost.

Each figure is compared with a baseline from the same round. The two sides alternate, so a change in
the machine's speed affects both alike. Connecting the idle consumers takes too long for that, so
their baseline is a second cluster, and the two clusters swap roles.
"""

import asyncio
import json
import os
import resource
import time
from base64 import b64encode
from collections.abc import AsyncIterator, Iterator
from contextlib import ExitStack, asynccontextmanager, closing, contextmanager
from itertools import count
from pathlib import Path
from statistics import median
from typing import Any, Final, NamedTuple
from urllib.parse import quote

import uvloop
from _environment import say

from benchmarks.figures import Figures, Options
from benchmarks.usage import cpu_s, process_tree
from sos.base.limits import KIB
from tests.support.cluster.nodes import ROOT_ACCESS_KEY, ROOT_SECRET_KEY, Cluster, TestNode
from tests.support.cluster.operator import run_json
from tests.support.s3.load_client import Connection, Credentials

_KEYS: Final = Credentials(access_key=ROOT_ACCESS_KEY, secret_key=ROOT_SECRET_KEY)
_PLAIN: Final = "plain"  # The bucket without a feed.
_FEED: Final = "feed"
_BODY: Final = os.urandom(4 * KIB)
_TRANSACTION_PUTS: Final = 100
_TRANSACTION_PUT_BYTES: Final = (100, KIB)
_CONNECTIONS: Final = 16
_CONSUMERS: Final = 1000
_WAIT_S: Final = 25
_QUIET_CPU_S: Final = 0.07  # The CPU time of three idle nodes in half a second is below this.
_ARRIVAL_S: Final = 0.01  # The time for a consumer's request to reach its node and start waiting.


class _Cost(NamedTuple):
    """The elapsed time and the nodes' CPU time, per request."""

    seconds: float
    cpu_s: float


def measure(figures: Figures, options: Options) -> None:
    """Measure the four comparisons once in each run."""
    _, files_max = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (files_max, files_max))
    with (
        _running(options.directory / "first") as cluster,
        _running(options.directory / "second") as second,
    ):
        scenario, twin = (_Scenario(each, figures, options.scale) for each in (cluster, second))
        for run in range(options.runs):
            say(f"  round {run + 1} of {options.runs}")
            uvloop.run(scenario.run_round(cluster.leader()))
            uvloop.run(scenario.compare_idle_consumers(twin))


@contextmanager
def _running(directory: Path) -> Iterator[Cluster]:
    with Cluster(directory, test_mode=False) as cluster:
        cluster.start()
        for bucket in (_PLAIN, _FEED):
            run_json(cluster.leader(), "bucket", "create", bucket)
        run_json(cluster.leader(), "bucket", "changes", "enable", _FEED)
        yield cluster


class _Scenario:
    def __init__(self, cluster: Cluster, figures: Figures, scale: float) -> None:
        self._nodes = cluster.nodes
        self._pids = [pid for node in cluster.nodes for pid in process_tree(node.process.pid)]
        self._figures = figures
        self._scale = scale
        self._keys = (f"objects/{number:09d}" for number in count())

    async def run_round(self, leader: TestNode) -> None:
        follower = next(node for node in self._nodes if node is not leader)
        await self.load("PUT", _PLAIN, 100)  # Warms the nodes up.
        for size_bytes in _TRANSACTION_PUT_BYTES:
            await self._transactions(leader, size_bytes)
        await self._event_latency("leader", leader)
        await self._event_latency("follower", follower)
        await self._feed_cost()

    async def _transactions(self, node: TestNode, size_bytes: int) -> None:
        body = _BODY[:size_bytes]
        put = {"op": "put", "data": b64encode(body).decode()}
        puts_s, transactions_s = [], []
        with closing(_connect(node)) as client:
            for _ in range(self._scaled(40)):
                operations = [put | {"key": next(self._keys)} for _ in range(_TRANSACTION_PUTS)]
                document = json.dumps({"operations": operations}).encode()
                transactions_s.append(
                    await _timed(client, "POST", _PLAIN, query="sos-transaction", body=document)
                )
                # The followers apply the transaction later, which must not slow the baseline.
                await self._put(client, _PLAIN, body)
                puts_s.append(await self._put(client, _PLAIN, body))
        name = f"transaction of {_TRANSACTION_PUTS} puts of {size_bytes} bytes"
        self._add_latencies(name, transactions_s, puts_s)

    async def _event_latency(self, role: str, node: TestNode) -> None:
        """Time from the start of a PUT until a consumer on the same node has its event."""
        events_s, puts_s = [], []
        with closing(_connect(node)) as writer, closing(_connect(node)) as consumer:
            cursor = (await _changes(consumer, "now"))["cursor"]
            for _ in range(self._scaled(60)):
                await asyncio.sleep(_ARRIVAL_S)
                puts_s.append(await self._put(writer, _PLAIN))
                waiting = asyncio.create_task(_next_event(consumer, cursor))
                await asyncio.sleep(_ARRIVAL_S)
                start_s = time.perf_counter()
                await self._put(writer, _FEED)
                cursor, seen_s = await waiting
                events_s.append(seen_s - start_s)
        self._add_latencies(f"event on the {role}", events_s, puts_s)

    async def _feed_cost(self) -> None:
        costs: dict[str, list[_Cost]] = {_PLAIN: [], _FEED: []}
        for bucket in (_PLAIN, _FEED, _FEED, _PLAIN) * 3:
            costs[bucket].append(await self.load("PUT", bucket, 300))
        self._add_costs("put", "feed off", costs[_PLAIN], "feed on", costs[_FEED])

    async def compare_idle_consumers(self, twin: _Scenario) -> None:
        """The consumers wait for a prefix of the feed's bucket that no request writes."""
        loads = {
            "get, other bucket": ("GET", _PLAIN, 600),
            "put, other bucket": ("PUT", _PLAIN, 200),
            "put, same bucket": ("PUT", _FEED, 200),
        }
        without: dict[str, list[_Cost]] = {name: [] for name in loads}
        beside: dict[str, list[_Cost]] = {name: [] for name in loads}
        consumers = self._scaled(_CONSUMERS)
        for watched, plain in ((self, twin), (twin, self)):
            sides = [(watched, beside), (plain, without)]
            async with watched.waiting_consumers(consumers):
                for name, load in loads.items():
                    for scenario, costs in (sides + sides[::-1]) * 2:
                        costs[name].append(await scenario.load(*load))
        for name in loads:
            label = f"{consumers} idle consumers"
            self._add_costs(name, "no consumers", without[name], label, beside[name])

    @asynccontextmanager
    async def waiting_consumers(self, consumers: int) -> AsyncIterator[None]:
        with ExitStack() as stack:
            clients = self._connections(stack, consumers)
            cursors = [(await _changes(client, "now"))["cursor"] for client in clients]
            async with asyncio.TaskGroup() as group:
                for client, cursor in zip(clients, cursors, strict=True):
                    group.create_task(_next_event(client, cursor, prefix="idle/"))
                await self._wait_until_quiet()
                yield
                # This event ends every wait, and shows that each consumer was still connected.
                with closing(_connect(self._nodes[0])) as writer:
                    await _timed(writer, "PUT", f"{_FEED}/idle/end")

    async def _wait_until_quiet(self) -> None:
        """Wait up to five seconds for the nodes to finish reading the consumers' requests."""
        for _ in range(10):
            before_s = cpu_s(self._pids)
            await asyncio.sleep(0.5)
            if cpu_s(self._pids) - before_s < _QUIET_CPU_S:
                return

    async def load(self, method: str, bucket: str, requests: int) -> _Cost:
        """Send PUTs of new keys, or GETs of one key, through all nodes."""
        requests = self._scaled(requests)
        remaining = iter(range(requests))

        async def loop(client: Connection) -> None:
            for _ in remaining:
                if method == "PUT":
                    await self._put(client, bucket)
                else:
                    await _timed(client, "GET", f"{bucket}/read")

        with ExitStack() as stack:
            clients = self._connections(stack, _CONNECTIONS)
            await _timed(clients[0], "PUT", f"{bucket}/read", body=_BODY)
            for client in clients:  # Connect first, to measure only requests.
                await _timed(client, "HEAD", bucket)
            cpu_before_s, start_s = cpu_s(self._pids), time.perf_counter()
            await asyncio.gather(*map(loop, clients))
            seconds, used_s = time.perf_counter() - start_s, cpu_s(self._pids) - cpu_before_s
        return _Cost(seconds / requests, used_s / requests)

    async def _put(self, client: Connection, bucket: str, body: bytes = _BODY) -> float:
        return await _timed(client, "PUT", f"{bucket}/{next(self._keys)}", body=body)

    def _connections(self, stack: ExitStack, connections: int) -> list[Connection]:
        nodes = (self._nodes[number % len(self._nodes)] for number in range(connections))
        return [stack.enter_context(closing(_connect(node))) for node in nodes]

    def _scaled(self, full: int) -> int:
        return max(2, int(full * self._scale))

    def _add_latencies(self, name: str, samples_s: list[float], puts_s: list[float]) -> None:
        self._figures.add(name, 1000 * median(samples_s), "ms")
        self._figures.add(f"{name}: one PUT", 1000 * median(puts_s), "ms")
        self._figures.add(f"{name}: against one PUT", median(samples_s) / median(puts_s), "times")

    def _add_costs(
        self, name: str, base_label: str, bases: list[_Cost], label: str, costs: list[_Cost]
    ) -> None:
        base, cost = (_Cost(*map(median, zip(*turns, strict=True))) for turns in (bases, costs))
        add = self._figures.add
        for text, each in ((base_label, base), (label, cost)):
            add(f"{name}, {text}", 1 / each.seconds, "/s")
            add(f"{name}, {text}: CPU of the nodes a request", each.cpu_s * 1e6, "us")
        add(f"{name}, {label}: rate lost", 100 * (1 - base.seconds / cost.seconds), "%")
        add(f"{name}, {label}: CPU added", 100 * (cost.cpu_s / base.cpu_s - 1), "%")


def _connect(node: TestNode) -> Connection:
    return Connection("127.0.0.1", node.s3_port, _KEYS)


async def _timed(
    client: Connection, method: str, path: str, *, query: str = "", body: bytes = b""
) -> float:
    """Send a request that must succeed, and return its latency in seconds."""
    start_s = time.perf_counter()
    reply = await client.request(method, f"/{path}", query=query, body=body)
    assert reply.status == 200, (reply.status, reply.body[:300])
    return time.perf_counter() - start_s


async def _changes(
    client: Connection, after: str, *, prefix: str = "", wait_s: int = 0
) -> dict[str, Any]:
    query = f"sos-changes&after={quote(after, safe='')}&prefix={quote(prefix, safe='')}"
    reply = await client.request(
        "GET", f"/{_FEED}", query=f"{query}&wait={wait_s}", timeout_s=wait_s + 60
    )
    assert reply.status == 200, (reply.status, reply.body[:300])
    return json.loads(reply.body)


async def _next_event(client: Connection, cursor: str, *, prefix: str = "") -> tuple[str, float]:
    """Wait for an event. Returns the cursor after it, and the time of its arrival."""
    while True:
        page = await _changes(client, cursor, prefix=prefix, wait_s=_WAIT_S)
        cursor = page["cursor"]
        if page["events"]:
            return cursor, time.perf_counter()
