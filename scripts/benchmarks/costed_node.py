"""Sends requests to a single node, and records the CPU time that its processes spend on them."""

import asyncio
import base64
import hashlib
import sys
from collections.abc import Awaitable, Callable, Iterator, Sequence
from contextlib import closing, contextmanager
from typing import Any, Final

import uvloop
from _environment import ROOT

from benchmarks import lineup
from benchmarks.figures import Figures, Options
from benchmarks.local_store import Layout, LocalStore
from benchmarks.usage import cpu_s
from sos.admin.client import send_request
from sos.tools.checkers.bench.client import RequestFailed
from sos.tools.checkers.prove.client import Connection

_TIMEOUT_S: Final = 600.0


class CostedNode:
    """A node with ``size`` things of some kind. Its methods raise RequestFailed."""

    def __init__(self, store: LocalStore, size: int, figures: Figures, runs: int) -> None:
        self.store = store
        self.size = size
        self.runs = runs
        self._figures = figures

    @contextmanager
    def cost(self, name: str, count: float = 1) -> Iterator[None]:
        """Record the block's CPU time, divided by ``count``."""
        before_s = self.cpu_s()
        yield
        self.record(name, before_s, count)

    def cpu_s(self) -> float:
        return cpu_s(self.store.pids())

    def record(self, name: str, before_s: float, count: float) -> None:
        used_ms = 1000 * (self.cpu_s() - before_s) / count
        self._figures.add_for_store(f"{self.store.name}, {self.size:,}", name, {"CPU ms": used_ms})

    async def repeat(self, name: str, work: Callable[[], Awaitable[object]]) -> None:
        """Record each round's cost of ``work``, after one call that loads its modules."""
        await work()
        for _ in range(self.runs):
            with self.cost(name):
                await work()

    async def s3(self, method: str, path: str, query: str = "", body: str = "") -> str:
        store = self.store
        digest = base64.b64encode(hashlib.md5(body.encode()).digest()).decode()
        with closing(Connection(store.host, store.s3_ports[0], store.keys)) as connection:
            response = await connection.request(
                method,
                f"/{path}",
                query=query,
                body=body.encode(),
                headers=(("content-md5", digest),) if body else (),
                timeout_s=_TIMEOUT_S,
            )
        if response.status >= 300:
            raise RequestFailed(f"{method} /{path}?{query}: {response.body[:300]!r}")
        return response.body.decode()

    async def admin(self, method: str, path: str, **body: object) -> dict[str, Any]:
        response = await asyncio.to_thread(
            send_request,
            self.store.admin_address(),
            method,
            path,
            body=body,
            root_secret_key=self.store.keys.secret_key,
        )
        if response.status != 200:
            raise RequestFailed(f"{method} {path}: {response.body}")
        return dict(response.body)

    async def command(self, *words: str) -> str:
        """Run a command of this checkout against the node. Raises: StartFailed."""
        return await self.store.run(
            *(sys.executable, "-m", "sos", *words, "--admin", self.store.admin_address()),
            variables={"PYTHONPATH": str(ROOT), "SOS_ROOT_SECRET_KEY": self.store.keys.secret_key},
            timeout_s=_TIMEOUT_S,
        )


def at_each_size(
    figures: Figures,
    options: Options,
    sizes: Sequence[int],
    scenario: Callable[[CostedNode], Awaitable[None]],
) -> None:
    """Run ``scenario`` on a new node for each size and store."""
    for size in dict.fromkeys(sizes):
        with lineup.running(figures, options, Layout(1), ("sos",)) as stores:
            for store in stores:
                uvloop.run(scenario(CostedNode(store, size, figures, options.runs)))
