"""The ``erasure`` scenario: 16 MiB objects under 2+1 and 4+2, beside MinIO with the same code.

Each store has one node for each fragment. Ingest lasts until every object is encoded. The stores
then take turns at GETs, first with all nodes, and then with one more killed until M are dead.
MinIO's nodes use no TLS, so SOS runs both with its default node TLS and without.
"""

from __future__ import annotations

import asyncio
import os
import shutil
import time
from collections.abc import Awaitable, Callable
from contextlib import ExitStack, closing, suppress
from pathlib import Path
from typing import Final

import uvloop
from _environment import fail, say

from benchmarks import launchers, usage
from benchmarks.counted_load import Cost
from benchmarks.figures import Figures, Options
from benchmarks.local_store import POLL_S, LocalStore, StartFailed
from benchmarks.network import enter_private_network
from sos.admin.client import send_request
from sos.base.limits import MIB
from sos.catalog.schema.model import Scheme
from sos.host.allocator import reuse_large_buffers
from sos.net.address import Address
from sos.tools.bench.client import Body, Client, RequestFailed, make_bodies
from sos.tools.prove.processes import free_ports

_SCHEMES: Final = (Scheme(2, 1), Scheme(4, 2))
_SOS_FLAGS: Final = {"SOS": (), "SOS without node TLS": ("--node-tls", "off")}
_OBJECT_BYTES: Final = 16 * MIB
_OBJECTS: Final = 24
_CONNECTIONS: Final = (1, 8)
_BUCKET: Final = "ready"  # ``LocalStore.wait_ready`` creates it.
_WAIT_S: Final = 300.0
_Request = Callable[[Client, str, Body], Awaitable[None]]


def measure(figures: Figures, options: Options) -> None:
    minio_host = enter_private_network() or "127.0.0.1"
    reuse_large_buffers()
    for scheme in _SCHEMES:
        ports = iter(free_ports(7 * scheme.total, in_a_row=2, first=12_500, last=14_900))
        with ExitStack() as stack:
            stores = [
                LocalStore(name, options.directory.resolve() / str(number), ports, scheme.total)
                for number, name in enumerate((*_SOS_FLAGS, "MinIO"))
            ]
            for store in stores:
                stack.callback(shutil.rmtree, store.directory, ignore_errors=True)
                stack.callback(store.stop)
            try:
                uvloop.run(_Comparison(figures, options, scheme, stores).run(minio_host))
            except (StartFailed, RequestFailed) as error:
                fail(f"{scheme}: {error}")


class _Comparison:
    """The measurements of one scheme."""

    def __init__(
        self, figures: Figures, options: Options, scheme: Scheme, stores: list[LocalStore]
    ) -> None:
        self._figures = figures
        self._options = options
        self._scheme = scheme
        self._stores = stores
        *self._sos, self._minio = stores
        self._count = max(max(_CONNECTIONS), int(_OBJECTS * options.scale))
        self._bodies = make_bodies(_OBJECT_BYTES)

    async def run(self, minio_host: str) -> None:
        await self._start(minio_host)
        empty = {store: _disk_bytes(store) for store in self._stores}
        for store in self._stores:
            await self._ingest(store)
        await _until(lambda: not any(map(_has_replicas, self._sos)), "the replicas are unlinked")
        for store in self._stores:
            self._add_per_byte("disk space", store, _disk_bytes(store) - empty[store])
        await self._compare_gets("healthy")
        for down in range(1, self._scheme.parity + 1):
            for store in self._stores:
                store.kill_last_node()
            await self._compare_gets(f"{down} down")

    async def _start(self, minio_host: str) -> None:
        say(f"  {self._scheme}: starting {self._scheme.total} nodes of each store")
        peers, parity = self._options.peers_directory, self._scheme.parity
        await launchers.start_minio(self._minio, peers, minio_host, node_drives=1, parity=parity)
        for store in self._sos:
            await launchers.start_sos(store, None, *_SOS_FLAGS[store.name])
        async with asyncio.timeout(_WAIT_S):
            for store in self._stores:
                await store.wait_ready()
        for store in self._sos:
            await _set(store, "replicas", replicas=3, confirm=True)
            await _set(store, "erasure", erasure=str(self._scheme), confirm=True)
            await _set(store, "erasure-after", erasure_after_s=1)

    async def _ingest(self, store: LocalStore) -> None:
        say(f"  {self._scheme}: writing {self._count} objects to {store.name}")
        pids = store.pids()
        written, used_s, start_s = usage.written_bytes(pids), usage.cpu_s(pids), time.monotonic()
        self._add("PUT, acknowledged", store, await self._load(store, Client.put, _CONNECTIONS[-1]))
        if store in self._sos:
            await _until(lambda: _encoded_blobs(store) == self._count, "all objects are encoded")
        seconds, used_s = time.monotonic() - start_s, usage.cpu_s(pids) - used_s
        self._add("PUT, encoded", store, Cost(seconds / self._count, used_s / self._count))
        self._add_per_byte("bytes written", store, usage.written_bytes(pids) - written)

    async def _compare_gets(self, state: str) -> None:
        say(f"  {self._scheme}: reading, {state}")
        for store in self._stores:  # This waits out an election, and opens the peers' connections.
            await self._load(store, _get_with_retries, _CONNECTIONS[-1])
        for run in range(self._options.runs):
            for connections in _CONNECTIONS:
                label, costs = f"GET x{connections}, {state}", {}
                for store in reversed(self._stores) if run % 2 else self._stores:
                    costs[store] = await self._load(store, Client.get, connections)
                    self._add(label, store, costs[store])
                for store in self._sos:
                    name = f"{self._scheme} {label}: {store.name}, rate over MinIO"
                    self._figures.add(name, costs[self._minio].seconds / costs[store].seconds, "x")

    async def _load(self, store: LocalStore, request: _Request, connections: int) -> Cost:
        """Send ``request`` once for each object, to each living node in turn."""
        numbers, pids = iter(range(self._count)), store.pids()

        async def send() -> None:
            with ExitStack() as stack:
                clients = [
                    stack.enter_context(
                        closing(Client(endpoint, store.keys, _BUCKET, size_bytes=_OBJECT_BYTES))
                    )
                    for endpoint in store.as_store().endpoints
                ]
                for n in numbers:
                    body = self._bodies[n % len(self._bodies)]
                    await request(clients[n % len(clients)], f"object{n}", body)

        used_s, start_s = usage.cpu_s(pids), time.monotonic()
        await asyncio.gather(*(send() for _ in range(connections)))
        seconds, used_s = time.monotonic() - start_s, usage.cpu_s(pids) - used_s
        return Cost(seconds / self._count, used_s / self._count)

    def _add(self, label: str, store: LocalStore, cost: Cost) -> None:
        name = f"{self._scheme} {label}: {store.name}"
        self._figures.add(name, _OBJECT_BYTES / MIB / cost.seconds, "MiB/s")
        self._figures.add(f"{name}, CPU a request", cost.cpu_s * 1000, "ms")

    def _add_per_byte(self, label: str, store: LocalStore, size_bytes: int) -> None:
        name = f"{self._scheme} {label} per byte stored: {store.name}"
        self._figures.add(name, size_bytes / (self._count * _OBJECT_BYTES), "x")


async def _set(store: LocalStore, name: str, **body: object) -> None:
    """Change a cluster setting. A new cluster refuses until it has raised its feature level."""

    def attempt() -> bool:
        response = send_request(
            _admin(store),
            "POST",
            f"/cluster/{name}",
            body=body,
            root_secret_key=store.keys.secret_key,
        )
        if response.status != 200:
            say(f"  cannot set {name} yet: {response.body}")
        return response.status == 200

    await _until(attempt, f"{name} is set")


def _encoded_blobs(store: LocalStore) -> object:
    status = send_request(_admin(store), "GET", "/status").body
    return (status.get("replication") or {}).get("encoded_blobs")


def _admin(store: LocalStore) -> Address:
    return Address(host=store.host, port=store.admin_ports[0])


async def _get_with_retries(client: Client, key: str, body: Body) -> None:
    deadline_s = time.monotonic() + _WAIT_S
    while time.monotonic() < deadline_s:
        with suppress(RequestFailed):
            return await client.get(key, body)
        await asyncio.sleep(POLL_S)
    return await client.get(key, body)


async def _until(condition: Callable[[], bool], what: str) -> None:
    deadline_s = time.monotonic() + _WAIT_S
    while not await asyncio.to_thread(condition):
        if time.monotonic() > deadline_s:
            raise RequestFailed(f"timed out while waiting until {what}")
        await asyncio.sleep(POLL_S)


def _files(directory: Path, pattern: str) -> list[os.stat_result]:
    found = []
    for path in directory.glob(pattern):
        with suppress(FileNotFoundError):
            found.append(path.stat())
    return found


def _has_replicas(store: LocalStore) -> bool:
    return any(one.st_size >= _OBJECT_BYTES for one in _files(store.directory, "n*/blobs/*/*"))


def _disk_bytes(store: LocalStore) -> int:
    return sum(512 * one.st_blocks for one in _files(store.directory, "n*/**/*"))
