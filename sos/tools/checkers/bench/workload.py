"""Runs one load on one store for a fixed time."""

import asyncio
import secrets
import time
from collections.abc import Awaitable, Iterator, Sequence
from itertools import cycle
from typing import Final

from msgspec import Struct

from sos.tools.checkers.bench.bucket import Bucket, run_all, stored_key
from sos.tools.checkers.bench.client import Body, Client, RequestFailed, WrongResponse
from sos.tools.checkers.bench.plan import Load, Operation

# The mix is 45% GET, 30% HEAD, 15% PUT and 10% DELETE. Each DELETE follows a PUT.
_METHODS: Final = {
    Operation.HEAD: ("HEAD",),
    Operation.GET: ("GET",),
    Operation.PUT: ("PUT",),
    Operation.MIXED: (
        *("GET", "HEAD", "GET", "PUT", "GET", "HEAD", "GET", "DELETE", "HEAD", "GET"),
        *("PUT", "GET", "HEAD", "GET", "DELETE", "HEAD", "GET", "PUT", "HEAD", "GET"),
    ),
}
_FAILURE_PAUSE_S: Final = 0.05
_DRAIN_S: Final = 5.0


def method_cycle(operation: Operation, number: int) -> Iterator[str]:
    """Return the endless sequence of methods that connection ``number`` sends."""
    methods = _METHODS[operation]
    # Connections start at different points of the mix, but always write before they delete.
    starts = [at for at, method in enumerate(methods) if at == 0 or method == "PUT"]
    start = starts[number % len(starts)]
    return cycle(methods[start:] + methods[:start])


class Sample(Struct, frozen=True, kw_only=True):
    """One measurement. ``requests`` and the latencies cover only the successful requests."""

    requests: int
    seconds: float
    p50_ms: float
    p99_ms: float
    client_cpu_s: float
    failures: int
    first_failure: str


class Workload:
    """The connections of one measurement. Call ``connect``, ``measure`` and ``close`` once each."""

    def __init__(self, bucket: Bucket, load: Load, bodies: Sequence[Body]) -> None:
        self._load = load
        self._bodies = bodies
        self._clients = [
            bucket.client(number, size_bytes=load.size_bytes) for number in range(load.connections)
        ]
        self._latencies_s: list[float] = []
        self._failures = 0
        self._first_failure = ""
        self._end_s = 0.0  # When the loops stop. Setting it back to 0 stops them early.

    async def connect(self) -> None:
        """Open the connections, so that the measurement covers only requests."""

        async def connect(client: Client) -> None:
            try:
                await client.request("HEAD")
            except RequestFailed as error:
                self._count_failure(error)

        await run_all([connect(client) for client in self._clients])

    async def measure(self, duration_s: float) -> Sample:
        """Start requests for ``duration_s``, and wait for the last. Raises: WrongResponse."""
        start_s = time.perf_counter()
        cpu_start_s = time.process_time()
        self._end_s = start_s + duration_s
        loops = asyncio.create_task(run_all([self._loop(n) for n in range(len(self._clients))]))
        try:
            await asyncio.shield(loops)
        except asyncio.CancelledError:
            # An abandoned PUT could take effect after the cleanup has listed the bucket.
            self._end_s = 0.0
            await asyncio.wait([loops], timeout=_DRAIN_S)
            loops.cancel()
            raise
        seconds = time.perf_counter() - start_s
        cpu_s = time.process_time() - cpu_start_s
        ordered = sorted(self._latencies_s) or [0.0]
        return Sample(
            requests=len(self._latencies_s),
            seconds=seconds,
            p50_ms=ordered[len(ordered) // 2] * 1e3,
            p99_ms=ordered[len(ordered) * 99 // 100] * 1e3,
            client_cpu_s=cpu_s,
            failures=self._failures,
            first_failure=self._first_failure,
        )

    def close(self) -> None:
        for client in self._clients:
            client.close()

    async def _loop(self, number: int) -> None:
        for request in self._requests(number):
            start_s = time.perf_counter()
            try:
                await request
            except RequestFailed as error:
                self._count_failure(error)
                await asyncio.sleep(_FAILURE_PAUSE_S)
            except WrongResponse:
                self._end_s = 0.0
                raise
            else:
                self._latencies_s.append(time.perf_counter() - start_s)
            if time.perf_counter() >= self._end_s:
                return

    def _requests(self, number: int) -> Iterator[Awaitable[object]]:
        """Yield the requests of connection ``number``. Every PUT writes a new key."""
        client = self._clients[number]
        bodies = self._bodies
        keys = [stored_key(self._load.size_bytes, index) for index in range(len(bodies))]
        prefix = f"write/{secrets.token_hex(6)}"
        written = ""
        for step, method in enumerate(method_cycle(self._load.operation, number), start=number):
            index = step % len(bodies)
            if method == "GET":
                yield client.get(keys[index], bodies[index])
            elif method == "HEAD":
                yield client.head(keys[index], bodies[index])
            elif method == "PUT":
                written = f"{prefix}/{step}"
                yield client.put(written, bodies[index])
            else:
                yield client.request("DELETE", written)

    def _count_failure(self, error: RequestFailed) -> None:
        self._failures += 1
        self._first_failure = self._first_failure or str(error)
