"""The ``erasure`` scenario: uploads until they are encoded, and GETs of encoded objects.

The stores of one layout run side by side, and take turns at each load in every round.
"""

import asyncio
import io
import time
from collections.abc import Awaitable, Callable, Sequence
from contextlib import ExitStack, closing, suppress
from copy import replace
from functools import cache, partial
from typing import Final, NamedTuple

import uvloop
from _environment import say

from benchmarks import lineup, usage
from benchmarks.encoded_store import EncodedStore, Ingest
from benchmarks.figures import Figures, Options
from benchmarks.local_store import BUCKET, POLL_S, WAIT_S, Layout, LocalStore
from sos.base.limits import MIB
from sos.shared.redundancy import Scheme
from sos.testing._clients import new_client
from sos.tools.checkers.bench.bucket import run_all
from sos.tools.checkers.bench.client import Body, Client, RequestFailed, WrongResponse, make_bodies

_SSE_HEADER: Final = "x-amz-server-side-encryption"
_Request = Callable[[Client, str, Body], Awaitable[None]]
_bodies = cache(make_bodies)


class _Load(NamedTuple):
    """One turn: a request for each of ``blobs`` objects or parts."""

    name: str
    blob_bytes: int
    blobs: int
    connections: int

    @property
    def size_bytes(self) -> int:
        return self.blobs * self.blob_bytes

    def scaled(self, scale: float) -> _Load:
        return replace(self, blobs=max(2, int(self.blobs * scale)))

    def figures(self, seconds: float, cpu_s: float) -> dict[str, float]:
        return {"MiB/s": self.size_bytes / MIB / seconds, "CPU ms": 1000 * cpu_s / self.blobs}


# On two cores, each turn takes about three to six seconds.
_UPLOADS: Final = {
    "put": _Load("PUT 16 MiB", 16 * MIB, 48, 4),
    "put-1mib": _Load("PUT 1 MiB", MIB, 384, 8),
    "put-sse": _Load("PUT 16 MiB with SSE-S3", 16 * MIB, 40, 4),
    "multipart": _Load("boto3's 8 MiB parts", 8 * MIB, 32, 10),  # boto3's default size and threads.
}
_GET: Final = _Load("GET 16 MiB", 16 * MIB, 280, 4)
# The objects to read. Their number is prime, so that each is read through every node.
_STORED: Final = _Load("stored", 16 * MIB, 7, 1)
# Each layout, with its default loads.
_LAYOUTS: Final = {
    "4-drives": (Layout(1, 4, Scheme(2, 1)), ("put", "put-sse", "multipart", "get")),
    "6-drives": (Layout(1, 6, Scheme(4, 2)), ("put", "get")),
    "3-nodes": (Layout(3, 1, Scheme(2, 1)), ("put", "put-1mib", "get", "degraded")),
    "6-nodes": (Layout(6, 1, Scheme(4, 2)), ("put", "get", "degraded")),
}


def measure(figures: Figures, options: Options) -> None:
    for name in options.layouts or _LAYOUTS:
        layout, default_loads = _LAYOUTS[name]
        loads = options.loads or default_loads
        layout = replace(layout, has_master_key="put-sse" in loads)
        with lineup.running(figures, options, layout) as stores:
            uvloop.run(_Comparison(figures, options, layout, stores).run(loads))


class _Comparison:
    """The measurements of one layout."""

    def __init__(
        self, figures: Figures, options: Options, layout: Layout, stores: list[LocalStore]
    ) -> None:
        self._figures = figures
        self._options = options
        self._layout = layout
        self._stores = stores
        self._encoded = {store: EncodedStore(store) for store in stores}
        self._stored = _STORED.scaled(options.scale)

    async def run(self, loads: Sequence[str]) -> None:
        await run_all([encoded.configure() for encoded in self._encoded.values()])
        if "get" in loads or "degraded" in loads:
            await run_all([self._store_objects(store) for store in self._stores])
        if "get" in loads:
            await self._compare_gets(_GET.name)
        for kind in (kind for kind in _UPLOADS if kind in loads):
            await self._compare_uploads(kind)
        if "degraded" in loads:
            for down in range(1, self._layout.scheme.parity + 1):
                for store in self._stores:
                    store.kill_last_node()
                await self._compare_gets(f"{_GET.name} with {down} down")

    async def _store_objects(self, store: LocalStore) -> None:
        if (await self._ingest(store, "put", self._stored, _STORED.name)).unencoded_blobs:
            raise RequestFailed(f"{store.name} did not encode the objects to read")

    async def _compare_uploads(self, kind: str) -> None:
        load = _UPLOADS[kind].scaled(self._options.scale)
        name = f"{self._layout}: {load.name}"
        say(f"  {name}")
        for run in range(self._options.runs):
            for store in lineup.in_turn(self._stores, run):
                ingest = await self._ingest(store, kind, load, f"{kind}-{run}")
                add = partial(self._figures.add_for_store, store.name)
                add(name, {"acknowledged MiB/s": load.size_bytes / MIB / ingest.acknowledged_s})
                if ingest.unencoded_blobs:
                    self._figures.problems.append(
                        f"{name}: {store.name} left {ingest.unencoded_blobs} of {load.blobs} blobs "
                        f"replicated, so round {run + 1} has only its acknowledged rate"
                    )
                    continue
                add(f"{name} until encoded", load.figures(ingest.seconds, ingest.cpu_s))
                add(name, {"bytes written per byte": ingest.written_bytes / load.size_bytes})
                add(name, {"fragment bytes per byte": ingest.fragment_bytes / load.size_bytes})

    async def _ingest(self, store: LocalStore, kind: str, load: _Load, prefix: str) -> Ingest:
        body = _bodies(load.blob_bytes)[0]  # This creates the bodies before the clock starts.
        with ExitStack() as stack:
            if kind == "multipart":
                s3 = new_client(
                    store.as_store().endpoints[0].name,
                    access_key=store.keys.access_key,
                    secret_key=store.keys.secret_key,
                    region="us-east-1",
                    config=None,
                )
                stack.callback(s3.close)
                file = io.BytesIO(bytes(body.data) * load.blobs)
                upload = partial(asyncio.to_thread, s3.upload_fileobj, file, BUCKET, prefix)
            else:
                request = _put_encrypted if kind == "put-sse" else Client.put
                upload = partial(_send, store, request, load, prefix, load.blobs)
            return await self._encoded[store].ingest(upload, load.blobs, load.blob_bytes)

    async def _compare_gets(self, label: str) -> None:
        load, name = _GET.scaled(self._options.scale), f"{self._layout}: {label}"
        say(f"  {name}")
        stored = self._stored
        for store in self._stores:  # This waits out an election, and opens the peers' connections.
            warm_up = replace(load, blobs=stored.blobs)
            await _send(store, _get_with_retries, warm_up, stored.name, stored.blobs)
        for run in range(self._options.runs):
            for store in lineup.in_turn(self._stores, run):
                pids = store.pids()
                before_s, start_s = usage.cpu_s(pids), time.monotonic()
                await _send(store, Client.get, load, stored.name, stored.blobs)
                values = load.figures(time.monotonic() - start_s, usage.cpu_s(pids) - before_s)
                self._figures.add_for_store(store.name, name, values)


async def _send(store: LocalStore, request: _Request, load: _Load, prefix: str, keys: int) -> None:
    """Send the requests of ``load``, which cycle through ``keys`` objects and the living nodes."""
    numbers, bodies = iter(range(load.blobs)), _bodies(load.blob_bytes)

    async def send() -> None:
        with ExitStack() as stack:
            clients = [
                stack.enter_context(closing(store.client(node, size_bytes=load.blob_bytes)))
                for node in range(len(store.s3_ports))
            ]
            for number in numbers:
                client, key = clients[number % len(clients)], number % keys
                await request(client, f"{prefix}-{key}", bodies[key % len(bodies)])

    await run_all([send() for _ in range(load.connections)])


async def _put_encrypted(client: Client, key: str, body: Body) -> None:
    headers = ((_SSE_HEADER, "AES256"),)
    reply = await client.request("PUT", key, body=body.data, payload=body.payload, headers=headers)
    if reply.headers.get(_SSE_HEADER) != "AES256":
        raise WrongResponse(f"PUT {key}: the response does not confirm SSE-S3")


async def _get_with_retries(client: Client, key: str, body: Body) -> None:
    deadline_s = time.monotonic() + WAIT_S
    while time.monotonic() < deadline_s:
        with suppress(RequestFailed):
            return await client.get(key, body)
        await asyncio.sleep(POLL_S)
    return await client.get(key, body)
