"""The load of ``soak.py``. Its live data is bounded, so whatever grows is the store's doing."""

import asyncio
import itertools
import random
import threading
import time
from collections import Counter, defaultdict, deque
from collections.abc import Callable
from contextlib import closing
from hashlib import sha256
from statistics import median
from typing import Final

from sos.base.limits import INLINE_BYTES_MAX, KIB, MIB
from tests.support.s3.load_client import Connection, Credentials, HttpResponse

BUCKET: Final = "soak"
EXPIRING: Final = "expiring/"
MARKER: Final = b"plaintext of the soak"  # Starts each body, and must never be found on a drive.
_SESSION_S: Final = 20
_CATCH_UP_S: Final = 30  # A client makes up for a delay, because many series follow the rate.
# Each client's name, object size, number of objects, and share of the requests.
_CLIENTS: Final = (
    ("inline", 8 * KIB, 200, 0.65),
    ("replicated", 100 * KIB, 50, 0.25),
    ("encoded", 3 * MIB // 2, 10, 0.1),
)
_STEPS: Final = ("write", "read", "overwrite", "read", "delete", "read", "overwrite", "expire")


class Load:
    """Each client has its own keys, so it knows what every read must return. Nothing is retried."""

    def __init__(self, port: int, new_session: Callable[[], Credentials]) -> None:
        self.counts: Counter[str] = Counter()
        self.digests: dict[str, bytes] = {}
        self.problems: list[str] = []
        self._port, self._new_session = port, new_session
        self._latencies_ms: deque[tuple[str, float]] = deque()

    def run(self, rate: float, stop: threading.Event) -> None:
        async def run_clients() -> None:
            async with asyncio.TaskGroup() as group:
                for name, size, count, share in _CLIENTS:
                    group.create_task(self._run_client(name, size, count, rate * share, stop))

        asyncio.run(run_clients())

    def totals(self) -> dict[str, float]:
        kinds = "requests", "sessions", "expiring", "inline_bytes", "replicated", "encoded"
        return {f"load {kind} count": self.counts[kind] for kind in kinds}

    def take_latencies(self) -> dict[str, float]:
        """Return the latencies since the last call."""
        series = defaultdict(list)
        while self._latencies_ms:
            name, value = self._latencies_ms.popleft()
            series[name].append(value)
        found = {f"{name} median_ms": median(values) for name, values in series.items()}
        if ordered := sorted(itertools.chain(*series.values())):
            found["requests p95_ms"] = ordered[int(len(ordered) * 0.95)]
        return found

    async def _run_client(
        self, name: str, size: int, count: int, rate: float, stop: threading.Event
    ) -> None:
        keys = deque(f"{name}/first-{number}" for number in range(count))
        steps = enumerate(itertools.cycle(_STEPS))
        due_s = time.monotonic()
        while not stop.is_set():
            session = await asyncio.to_thread(self._new_session)
            self.counts["sessions"] += 1
            end = time.monotonic() + _SESSION_S
            with closing(Connection("127.0.0.1", self._port, session)) as connection:
                while not stop.is_set() and (start := time.monotonic()) < end:
                    number, step = next(steps)
                    # Names are never reused, which exposes anything that is kept for each name.
                    if step == "write":
                        keys.append(f"{name}/{number}")
                        await self._put(connection, keys[-1], size)
                    elif step == "expire":
                        await self._put(connection, f"{EXPIRING}{name}-{number}", KIB)
                    elif step == "overwrite":
                        await self._put(connection, random.choice(keys), size)
                    elif step == "delete":
                        await self._delete(connection, keys.popleft())
                    else:
                        await self._read(connection, random.choice(keys))
                    due_s = max(due_s, start - _CATCH_UP_S) + 1 / rate
                    await asyncio.sleep(due_s - time.monotonic())

    async def _put(self, connection: Connection, key: str, size: int) -> None:
        body = MARKER + random.randbytes(size - len(MARKER))
        if size <= INLINE_BYTES_MAX:
            self.counts["inline_bytes"] += size
        else:
            self.counts[key.partition("/")[0]] += 1
        if not await self._send(connection, "PUT", key, 200, body):
            return
        if key.startswith(EXPIRING):
            self.counts["expiring"] += 1
        else:
            self.counts["overwrites" if key in self.digests else "writes"] += 1
            self.digests[key] = sha256(body).digest()

    async def _delete(self, connection: Connection, key: str) -> None:
        if await self._send(connection, "DELETE", key, 204) and self.digests.pop(key, None):
            self.counts["deletes"] += 1

    async def _read(self, connection: Connection, key: str) -> None:
        digest = self.digests.get(key)
        response = await self._send(connection, "GET", key, 200 if digest else 404)
        if response and digest:
            self.counts["reads"] += 1
            if sha256(response.body).digest() != digest:
                self.problems.append(f"GET {key} did not return the last write")
            if response.headers.get("x-amz-server-side-encryption") != "AES256":
                self.problems.append(f"{key} is not encrypted")

    async def _send(
        self, connection: Connection, method: str, key: str, status: int, body: bytes = b""
    ) -> HttpResponse | None:
        """Return the response if it has ``status``. Otherwise record a problem."""
        start = time.monotonic()
        response = await connection.request(method, f"/{BUCKET}/{key}", body=body)
        elapsed_ms = (time.monotonic() - start) * 1000
        self._latencies_ms.append((f"{key.partition('/')[0]} {method}", elapsed_ms))
        self.counts["requests"] += 1
        if response.status == status:
            return response
        self.problems.append(f"{method} {key}: {response.status} {response.body[:200]!r}")
        return None
