"""The real server of catalog snapshots, with a fake catalog and fake requests."""

import asyncio
import os
from collections.abc import AsyncIterator
from contextlib import nullcontext
from pathlib import Path
from typing import Any, cast

from sos.base.errors import FatalStop
from sos.blob.rate_limit import unthrottled
from sos.blob.rpc.errors import PeerUnreachable
from sos.blob.rpc.messages import Status
from sos.catalog.schema.model import NodeId
from sos.catalog.store.reader import CatalogReader
from sos.host.gateway_locks import GatewayLocks
from sos.workers.resync.snapshot_transfer import SnapshotServer
from tests.support.clock import ManualClock

N2, N3 = NodeId("n2@0000000000000002"), NodeId("n3@0000000000000003")
COPY = os.urandom(3_000_000)
FLOOR = 1_000_000


class FakeReader:
    """Writes constant bytes as its snapshot."""

    def __init__(self) -> None:
        self.copies = 0
        self.refreshed = 0

    def refresh(self) -> bool:
        self.refreshed += 1
        return False

    def live_bytes(self) -> int:
        return len(COPY)

    def copy_snapshot(self, file: Path) -> None:
        with file.open("xb") as copy:
            copy.write(COPY)
        self.copies += 1


class FakeExchange:
    """One request from a member, with the response that it received."""

    def __init__(
        self, sender: NodeId, token: str, offset: int = 0, cut_after: int = 1 << 40
    ) -> None:
        self.sender = sender
        self.path = f"/snapshot/{token}"
        self.query = {"offset": str(offset)}
        self.status: Status | None = None
        self.size_bytes = 0
        self.body = b""
        self._cut_after = cut_after

    def reporting_progress(self, position):
        return nullcontext()

    async def answer(self, status: Status, text: str = "") -> None:
        self.status = status

    async def answer_body(
        self, pieces: AsyncIterator[tuple[bytes, int]], *, size_bytes: int
    ) -> None:
        self.status, self.size_bytes = Status.OK, size_bytes
        async for piece, _ in pieces:
            if len(self.body) + len(piece) > self._cut_after:
                raise PeerUnreachable("cut")
            self.body += piece


def _die(error: FatalStop) -> None:
    raise error


class Served:
    """A gateway that serves snapshots. ``ask`` calls its route."""

    def __init__(self, directory: Path, siblings: GatewayLocks | None = None) -> None:
        self.clock, self.reader = ManualClock(wall_ms=10_000_000_000_000), FakeReader()
        self.server = SnapshotServer(
            directory,
            floor_bytes=FLOOR,
            reader=cast(CatalogReader, self.reader),
            clock=self.clock,
            throttle=unthrottled,
            siblings=siblings or GatewayLocks(),
            repair_inline_bodies=lambda _: asyncio.sleep(0),
            on_fatal=_die,
        )
        self.directory = directory / "outgoing"
        self.server.serve(cast(Any, self))

    def add_route(self, method: str, prefix: str, handler: Any) -> None:
        assert (method, prefix) == ("GET", "/snapshot/")
        self.handler = handler

    async def ask(self, exchange: FakeExchange) -> FakeExchange:
        await self.handler(exchange)
        return exchange
