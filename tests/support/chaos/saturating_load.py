"""Clients that send more work than slow servers can do, and wait for it as an SDK does."""

import asyncio
import random
import time
from collections import Counter
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager, closing
from itertools import count, pairwise
from typing import Final

from sos.base.limits import MIB
from tests.support.chaos.cluster import CREDENTIALS
from tests.support.cluster.nodes import TestNode
from tests.support.s3.load_client import Connection, ConnectionLost

BUCKET: Final = "busy"
LARGE_BYTES: Final = 3 * MIB
_SIZES: Final = (200, 8_000, 70_000, LARGE_BYTES)  # two inline sizes, two blob sizes
_TIMEOUT_S: Final = 60.0  # boto3's default


class SaturatingLoad:
    """Each client writes and reads objects of one size. Each key is written once."""

    def __init__(self, nodes: Sequence[TestNode], *, clients: int) -> None:
        self.errors: Counter[str] = Counter()  # every failure except SlowDown
        self.wrong: list[str] = []  # reads that contradict an acknowledged write
        self.written: dict[int, list[int]] = {size: [] for size in _SIZES}  # keys, by size
        self._nodes = nodes
        self._clients = clients
        self._random = random.Random(1)
        self._noise = memoryview(self._random.randbytes(LARGE_BYTES + MIB))
        self._keys = count()
        self._successes: dict[str, list[float]] = {
            f"{method} {size}": [] for method in ("PUT", "GET") for size in _SIZES
        }

    @asynccontextmanager
    async def running(self) -> AsyncIterator[None]:
        """Run the clients. On exit, each finishes its current request."""
        stop = asyncio.Event()
        clients = asyncio.gather(*(self._client(n, stop) for n in range(self._clients)))
        try:
            yield
        finally:
            stop.set()
            await clients

    def gaps_s(self, since: float) -> dict[str, float]:
        """Return the longest time without a success, for each method and size."""
        now = time.monotonic()
        return {
            kind: max(b - a for a, b in pairwise([since, *(t for t in times if t > since), now]))
            for kind, times in self._successes.items()
        }

    def successes(self, since: float) -> dict[str, int]:
        return {kind: sum(t > since for t in times) for kind, times in self._successes.items()}

    async def read_back(self) -> None:
        """Read every acknowledged object once."""
        objects = ((key, size) for size, keys in self.written.items() for key in keys)

        async def read(node: TestNode) -> None:
            with closing(Connection(node.host, node.s3_port, CREDENTIALS)) as connection:
                for key, size in objects:
                    if not await self._request(connection, "GET", key, size):
                        self.wrong.append(f"{key} cannot be read: {self.errors}")

        await asyncio.gather(*map(read, [*self._nodes] * 2))

    async def _client(self, number: int, stop: asyncio.Event) -> None:
        size, node = _SIZES[number % len(_SIZES)], self._nodes[number % len(self._nodes)]
        keys = self.written[size]
        with closing(Connection(node.host, node.s3_port, CREDENTIALS)) as connection:
            while not stop.is_set():
                if await self._request(connection, "PUT", key := next(self._keys), size):
                    keys.append(key)
                    await self._request(connection, "GET", self._random.choice(keys), size)
                else:
                    await asyncio.sleep(self._random.random())

    async def _request(self, connection: Connection, method: str, key: int, size: int) -> bool:
        kind, content = f"{method} {size}", bytes(self._noise[key : key + size])
        body = content if method == "PUT" else b""
        try:
            answer = await connection.request(
                method, f"/{BUCKET}/{key}", body=body, timeout_s=_TIMEOUT_S
            )
        except (ConnectionLost, TimeoutError) as error:
            connection.close()
            self.errors[f"{kind}: {error!r}"] += 1
            return False
        if answer.status == 200 and (method == "PUT" or answer.body == content):
            self._successes[kind].append(time.monotonic())
            return True
        if answer.status < 500:
            self.wrong.append(f"{kind}, key {key}: {answer.status} {answer.body[:200]!r}")
        elif b"<Code>SlowDown</Code>" not in answer.body:
            message = answer.body.partition(b"<Message>")[2].partition(b"</Message>")[0]
            self.errors[f"{kind}: {answer.status} {message.decode()}"] += 1
        return False
