"""The ``snapshots`` scenario of ``bench.py``: the cost of bucket snapshots and their operations.

Each size gets one node, whose catalog is filled directly with objects of 256 bytes. An operation
and its baseline take turns in a rotating order, and each ratio is computed within one round. CPU
time is that of all the node's processes. ``--scale 0.1`` gives 10,000 and 100,000 objects.
"""

import asyncio
import json
import os
import random
import shutil
import time
from base64 import b64encode
from collections.abc import Awaitable, Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from functools import partial
from itertools import count
from pathlib import Path
from typing import Any, Final, NamedTuple
from urllib.parse import quote

import uvloop
from _environment import say

from benchmarks.figures import Figures, Options
from benchmarks.fill import fill_with_bodies, key_of
from benchmarks.usage import cpu_s, process_tree
from sos.base.limits import KIB
from tests.support.cluster.nodes import ROOT_ACCESS_KEY, ROOT_SECRET_KEY, Cluster, TestNode
from tests.support.s3.load_client import Connection, Credentials

_KEYS: Final = Credentials(access_key=ROOT_ACCESS_KEY, secret_key=ROOT_SECRET_KEY)
_SIZES: Final = (100_000, 1_000_000)
_CHANGES: Final = (1000, 10_000)
_SNAPSHOTS: Final = 1000
_BUCKET: Final = "bench"
_BODY_BYTES: Final = 256
_PUT_BODY: Final = os.urandom(4 * KIB)
_CONNECTIONS: Final = 16
_ROUNDS_PER_RUN: Final = 4
_REQUESTS_PER_TURN: Final = 800
_SERIAL_PER_TURN: Final = 20
_TRANSACTION_KEYS: Final = 100
_PAGE_KEYS: Final = 1000
_POLL_S: Final = 0.02
_READY_S: Final = 300


class _Cost(NamedTuple):
    wall_s: float
    cpu_s: float


class _Client:
    """Sends requests to one node, and measures their cost."""

    def __init__(self, node: TestNode) -> None:
        assert node.process is not None
        self._pid = node.process.pid
        self._port = node.s3_port
        self._idle: list[Connection] = []

    def close(self) -> None:
        while self._idle:
            self._idle.pop().close()

    async def send(
        self,
        method: str,
        path: str,
        query: str = "",
        *,
        body: bytes = b"",
        headers: tuple[tuple[str, str], ...] = (),
    ) -> bytes:
        connection = self._idle.pop() if self._idle else Connection("127.0.0.1", self._port, _KEYS)
        response = await connection.request(
            method, f"/{path}", query=query, body=body, headers=headers
        )
        self._idle.append(connection)
        assert response.status < 300, (method, path, query, response.body[:300])
        return response.body

    async def call(self, method: str, query: str, bucket: str = _BUCKET) -> dict[str, Any]:
        return dict(json.loads(await self.send(method, bucket, query) or "{}"))

    async def cost[T](
        self, work: Callable[[T], Awaitable[object]], items: Sequence[T], at_once: int = 1
    ) -> _Cost:
        """Run ``work`` for all items, and return the mean cost of one."""
        pids, left = process_tree(self._pid), iter(items)

        async def run() -> None:
            for item in left:
                await work(item)

        before_s, start = cpu_s(pids), time.perf_counter()
        await asyncio.gather(*(run() for _ in range(at_once)))
        wall_s, used_s = time.perf_counter() - start, cpu_s(pids) - before_s
        self.close()  # The node would close the connections that stay idle during a long task.
        return _Cost(wall_s / len(items), used_s / len(items))

    async def put(self, bucket: str, key: str, body: bytes = _PUT_BODY) -> None:
        await self.send("PUT", f"{bucket}/{key}", body=body)

    async def snapshot(self, name: str, bucket: str = _BUCKET) -> str:
        """Create a snapshot, and return its alias."""
        return str((await self.call("PUT", f"name={name}&sos-snapshots", bucket))["alias"])

    async def overwrite(self, keys: Sequence[str]) -> None:
        data = b64encode(os.urandom(_BODY_BYTES)).decode()
        for first in range(0, len(keys), _TRANSACTION_KEYS):
            batch = keys[first : first + _TRANSACTION_KEYS]
            puts = [{"op": "put", "key": key, "data": data} for key in batch]
            body = json.dumps({"operations": puts}).encode()
            await self.send("POST", _BUCKET, "sos-transaction", body=body)

    async def diff(self, expected: int, name: str) -> None:
        query = f"from={name}&sos-diff"
        pages = [await self.call("GET", query)]
        while after := pages[-1]["next"]:
            pages.append(await self.call("GET", f"after={quote(after, safe='')}&{query}"))
        assert sum(len(page["changes"]) for page in pages) == expected

    async def run_task(self, expected: int, query: str) -> None:
        task, start = await self.call("POST", query), time.perf_counter()
        while task["state"] in ("checking", "applying"):
            await asyncio.sleep(max(_POLL_S, (time.perf_counter() - start) / 50))
            task = await self.call("GET", f"id={task['id']}&sos-task")
        assert (task["state"], task["restored"]) == ("done", expected), task


def measure(figures: Figures, options: Options) -> None:
    """Measure each size in turn."""
    for size in sorted({max(_PAGE_KEYS, int(size * options.scale)) for size in _SIZES}):
        with (
            _filled_node(options.directory / "node", size) as node,
            _filled_node(options.directory / "baseline", size) as baseline,
        ):
            uvloop.run(_Scenario(figures, options, size, _Client(node)).run(_Client(baseline)))


@contextmanager
def _filled_node(directory: Path, size: int) -> Iterator[TestNode]:
    async def put_first(client: _Client) -> None:
        await client.send("PUT", _BUCKET)
        await client.put(_BUCKET, key_of(0), body)
        client.close()

    say(f"  filling a bucket with {size:,} objects")
    body = os.urandom(_BODY_BYTES)
    with Cluster(directory, count=1, test_mode=False) as cluster:
        (node,) = cluster.nodes
        cluster.start(ready_s=_READY_S)
        uvloop.run(put_first(_Client(node)))
        assert cluster.stop_node(node, deadline_s=60) == 0
        fill_with_bodies(node.data / "catalog", _BUCKET, size, body)
        cluster.start(ready_s=_READY_S)
        yield node
    shutil.rmtree(directory)


class _Scenario:
    """The measurements for one size. No snapshot is deleted, so trimming disturbs none of them."""

    def __init__(self, figures: Figures, options: Options, size: int, client: _Client) -> None:
        self._figures = figures
        self._options = options
        self._size = size
        self._client = client
        self._names = (f"s{number}" for number in count())
        self._requests = max(4 * _CONNECTIONS, self._scaled(_REQUESTS_PER_TURN))

    async def run(self, without_history: _Client) -> None:
        await self._measure_reads()
        await self._measure_creation()
        await self._measure_puts(without_history)
        for _ in range(self._options.runs):
            for changes in _CHANGES:
                await self._measure_rollback(min(self._size, self._scaled(changes)))
        await self._measure_fork()

    def _scaled(self, full: int) -> int:
        """Return a count that shrinks only below a scale of 0.1."""
        return max(2, int(full * min(1.0, 10 * self._options.scale)))

    def _some_keys(self, wanted: int) -> list[str]:
        return [key_of(number) for number in random.sample(range(self._size), wanted)]

    def _add(self, name: str, values: Iterable[float], unit: str) -> None:
        for kind, value in zip(("wall", "CPU"), values, strict=True):
            self._figures.add(f"{self._size:,}: {name}: {kind}", value, unit)

    def _report(self, costs: Mapping[str, _Cost]) -> None:
        """Add the costs, and their ratios to the first."""
        baseline = next(iter(costs))
        for name, cost in costs.items():
            self._add(name, (1e3 * seconds for seconds in cost), "ms")
            if name != baseline:
                ratios = (own / other for own, other in zip(cost, costs[baseline], strict=True))
                self._add(f"{name} / {baseline}", ratios, "times")

    async def _compare(self, turns: Mapping[str, Callable[[], Awaitable[_Cost]]]) -> None:
        """Run the turns in rotating order. The first is the baseline, and round 0 is a warm-up."""
        names = list(turns)
        say(f"  {'; '.join(names)}")
        for number in range(1 + self._options.runs * _ROUNDS_PER_RUN):
            first = number % len(names)
            costs = {name: await turns[name]() for name in names[first:] + names[:first]}
            if number:
                self._report({name: costs[name] for name in names})

    async def _measure_reads(self) -> None:
        """Read the oldest snapshot. Half of the keys of the GETs have changed since then."""
        client, keys = self._client, self._some_keys(self._requests)
        changed, page = keys[::2], [key_of(number) for number in range(_PAGE_KEYS)]
        alias, total = await client.snapshot(next(self._names)), self._scaled(_SNAPSHOTS)
        await client.overwrite(changed)
        await client.overwrite(page)
        await self._compare_reads("1 snapshot", alias, keys)
        for _ in range(total - 1):
            await client.snapshot(next(self._names))
            await client.overwrite(random.sample(changed, 10))
        await self._compare_reads(f"{total:,} snapshots", alias, keys)

    async def _compare_reads(self, label: str, alias: str, keys: Sequence[str]) -> None:
        client = self._client

        async def get(bucket: str, key: str) -> None:
            assert len(await client.send("GET", f"{bucket}/{key}")) == _BODY_BYTES

        async def list_page(bucket: str, first: int) -> None:
            query = f"list-type=2&start-after={quote(key_of(first)[:-1], safe='')}"
            assert (await client.send("GET", bucket, query)).count(b"<Key>") == _PAGE_KEYS

        pages = random.choices(range(0, self._size - _PAGE_KEYS + 1, _PAGE_KEYS), k=10)
        reads: list[tuple[str, Callable[[str, Any], Awaitable[None]], Sequence[Any], int]] = [
            ("GET", get, keys, _CONNECTIONS),
            ("LIST", list_page, pages, 1),
            ("LIST of changed keys", list_page, [0] * len(pages), 1),
        ]
        for name, read, items, at_once in reads:
            sides = {f"live {name}": _BUCKET, f"past {name}, {label}": alias}
            await self._compare(
                {
                    side: partial(client.cost, partial(read, bucket), items, at_once)
                    for side, bucket in sides.items()
                }
            )

    async def _measure_creation(self) -> None:
        client = self._client
        await client.send("PUT", "plain")

        async def turn(work: Callable[[str], Awaitable[object]]) -> _Cost:
            return await client.cost(work, [next(self._names) for _ in range(_SERIAL_PER_TURN)])

        await self._compare(
            {
                "one PUT": partial(turn, partial(client.put, "plain")),
                "snapshot": partial(turn, client.snapshot),
            }
        )

    async def _measure_puts(self, without_history: _Client) -> None:
        """Overwrite keys, so that each PUT keeps a before-image. The baseline is an equal node."""
        client = self._client

        async def puts(sender: _Client, bucket: str = _BUCKET) -> _Cost:
            keys = self._some_keys(self._requests)
            return await sender.cost(partial(sender.put, bucket), keys, _CONNECTIONS)

        async def puts_after_snapshot() -> _Cost:
            await client.snapshot(next(self._names))
            return await puts(client)

        baseline = {"PUT": partial(puts, without_history)}
        await self._compare({**baseline, "PUT after a snapshot": puts_after_snapshot})
        await client.call("PUT", "keep-s=86400&sos-history")
        await self._compare({**baseline, "PUT with a window": partial(puts, client)})
        await without_history.send("PUT", "plain")
        await self._compare(
            {
                "PUT to a new bucket": partial(puts, without_history, "plain"),
                "PUT beside history": partial(puts, client, "plain"),
            }
        )

    async def _measure_rollback(self, changes: int) -> None:
        client, name = self._client, next(self._names)
        say(f"  diff and rollback of {changes:,} changes")
        await client.snapshot(name)
        written = await client.cost(client.overwrite, [self._some_keys(changes)])
        compared = await client.cost(partial(client.diff, changes), [name])
        query = f"snapshot={name}&sos-rollback"
        restored = await client.cost(partial(client.run_task, changes), [query])
        await client.diff(0, name)
        self._report(
            {
                f"transactions of {changes:,}": written,
                f"diff of {changes:,}": compared,
                f"rollback of {changes:,}": restored,
            }
        )

    async def _measure_fork(self) -> None:
        """Fork once. The cost of CopyObject is extrapolated from samples before and after it."""
        client = self._client
        say("  fork")
        await client.send("PUT", "copies")

        async def copy(key: str) -> None:
            source = ("x-amz-copy-source", f"/{_BUCKET}/{key}")
            await client.send("PUT", f"copies/{key}", headers=(source,))

        async def copies() -> _Cost:
            length = min(self._size, 4 * self._requests)
            first = random.randint(0, self._size - length)
            keys = [key_of(first + offset) for offset in range(length)]
            return await client.cost(copy, keys, _CONNECTIONS)

        before = await copies()
        fork = await client.cost(partial(client.run_task, self._size), ["sos-fork&target=fork"])
        samples = zip(before, await copies(), strict=True)
        copied = _Cost(*(self._size * (first + second) / 2 for first, second in samples))
        self._report({"fork": fork, "CopyObject of every key, extrapolated": copied})
