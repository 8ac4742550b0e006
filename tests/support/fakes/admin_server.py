"""The real admin server in front of a fake core."""

import asyncio
import errno
import socket
from collections.abc import Callable
from types import SimpleNamespace
from typing import Any, Final, cast

from sos.admin.http_server import HttpServer
from sos.admin.messages import Request, RequestHandler, Response
from sos.admin.operations.identities import RightsByName
from sos.admin.routing import AdminBackend
from sos.admin.server import AdminServer
from sos.admin.stores.keys import KeyLimits, KeyPair, KeyRow
from sos.base.errors import EXIT_DAMAGE, FatalStop
from sos.base.features import LEVEL
from sos.base.timing.clock import SystemIds
from sos.catalog.schema.model import AccessKeyRecord
from sos.net.address import Address
from tests.support.clock import ManualClock

ROOT_SECRET: Final = "the root secret key"
NEW_SECRET: Final = "a new secret key"
HOSTILE_TEXT: Final = "x\x1bc[/tmp]\nall is fine"


class Core:
    """A fake backend and key store, with only the methods that these tests reach."""

    def __init__(self, secret: str | None) -> None:
        self._secret = secret
        self.replication = SimpleNamespace(scrubs=self)
        self.membership = SimpleNamespace(change_requests=self)
        self.consensus = SimpleNamespace(feature_gate=SimpleNamespace(applied_level=lambda: LEVEL))
        self.effects = self
        self.made: list[KeyLimits] = []
        self.stops: list[FatalStop] = []

    def root_key(self):
        return AccessKeyRecord(
            access_key="ROOT", secret_key=self._secret, root=True, enabled=True, created_ms=0
        )

    async def catch_up(self):
        return True

    def stores(self):
        stores = SimpleNamespace(keys=self, member=self, identities=self.identities)
        return None if self._secret is None else stores

    async def identities(self):
        return self

    async def of_limits(self, access_key, caller):
        return []

    async def rights(self, account, kind, names):
        rights = {
            "lines": [f"read in {HOSTILE_TEXT}"],
            "can_destroy_history": False,
            "policies": [],
        }
        return RightsByName(dict.fromkeys(names, rights))

    async def create(self, limits: KeyLimits, creator: str) -> KeyPair:
        self.made.append(limits)
        return KeyPair("SOSNEW", NEW_SECRET)

    async def rotate(self, access_key: str, creator: str) -> KeyPair:
        return KeyPair("SOSNEW", NEW_SECRET)

    async def revoke(self, access_key: str) -> bool:
        raise ConnectionError  # simulates the death of the process

    async def list_keys(self, after: str) -> list[KeyRow]:
        later = [name for name in ("SOSNEW", "SOSOLD") if name > after]
        return [
            KeyRow(access_key=name, root=False, enabled=True, prefixes=(HOSTILE_TEXT,))
            for name in later[:1]
        ]

    async def scrape(self) -> bytes:
        raise OSError(errno.EMFILE, "Too many open files")

    def why_not_serving(self) -> str:
        return ""

    async def is_ready(self) -> bool:
        raise FatalStop("a barrier met damage", exit_code=EXIT_DAMAGE)

    def stop_now(self, error: FatalStop) -> None:
        self.stops.append(error)
        raise ConnectionError  # simulates the death of the process

    def decommissioned(self) -> list[str]:
        return []

    def scrub_states(self) -> list[dict[str, Any]]:
        return [
            {"name": "n1", "age_s": None, "damaged_blobs": 1, "damaged_objects": [HOSTILE_TEXT]}
        ]


class Node:
    """An admin server without a socket. It records every request and response."""

    def __init__(
        self,
        secret: str | None = ROOT_SECRET,
        core: Core | None = None,
        *,
        cluster_key="",
        directory="/nonexistent",
    ) -> None:
        self.core, self.clock = core or Core(secret), ManualClock()
        self.exchanges: list[tuple[Request, Response]] = []
        self._server = AdminServer(
            cast(AdminBackend, self.core),
            clock=self.clock,
            ids=SystemIds(),
            cluster_key=lambda: cluster_key,
            directory=str(directory),
        )

    async def serve(self, request: Request) -> Response:
        self.exchanges.append((request, await self._server.handle(request)))
        return self.exchanges[-1][1]

    def answer(self, request: Request) -> Response:
        return asyncio.run(self.serve(request))


def run_against[T](handler: RequestHandler, client: Callable[[Address], T]) -> T:
    """Run ``client`` against a port that ``handler`` serves, and return its result."""

    async def scenario() -> T:
        listener = socket.create_server(("127.0.0.1", 0))
        address = Address(host="127.0.0.1", port=listener.getsockname()[1])
        server = HttpServer(handler, listener=listener)
        await server.start()
        try:
            return await asyncio.to_thread(client, address)
        finally:
            await server.close()

    return asyncio.run(scenario())
