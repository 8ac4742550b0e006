"""An S3 endpoint without Raft, for tests of the S3 protocol.

The app, sockets, catalog store and blob files are real. Only the link to the core is replaced, by
one that applies each command at once. The endpoint has its own thread and event loop, so tests can
be plain blocking code.
"""

import asyncio
import socket
import ssl
import threading
import time
from collections.abc import Coroutine, Iterator, Sequence
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from sos.base.errors import OutcomeUnknown, Unavailable
from sos.base.limits import COMMIT_S_MAX
from sos.base.reporting.metrics import Metrics
from sos.base.reporting.telemetry import log
from sos.base.timing.clock import SystemClock, SystemIds
from sos.base.timing.slowdown import Slowdown
from sos.blob.quorum_writer import BlobWriter
from sos.blob.reader import BlobReader
from sos.blob.rpc.client import PeerClient
from sos.blob.rpc.server import PeerIdentity
from sos.blob.store.files import BlobFiles, prepare_directories
from sos.catalog.schema.codec import decode_result, encode_command, encode_entry
from sos.catalog.schema.commands import Command, Operation
from sos.catalog.schema.model import AccessKeyId, BlobId, FormationRecord, Member, NodeId, RequestId
from sos.catalog.schema.results import Result
from sos.catalog.store.catalog_store import CatalogStore
from sos.catalog.store.reading.views import View
from sos.config.master_key import MasterKeys
from sos.host.cpu import event_loop
from sos.link.protocol import Barrier, MemberState, NodeState
from sos.net.tls_state import TlsState
from sos.peer.credentials import NodeCredentials
from sos.raft.api import EntryKind, LogEntry
from sos.s3.app import S3App
from sos.s3.auth.authenticate import Authenticator
from sos.s3.dispatch import Handlers
from sos.s3.http.server import HttpServer
from sos.s3.http.upload_admission import UploadAdmission
from sos.s3.protocol.checksums import new_hasher
from sos.s3.settings import S3Settings
from sos.service.catalog_access.client import CatalogClient
from sos.service.objects.server_side_copy import Copier
from sos.service.replicas.peers import MemberAddresses
from sos.service.services import Services
from tests.support.s3.raw_client import Credentials, RawClient
from tests.support.unreached import Unreached

__all__ = ["ACCESS_KEY", "SECRET_KEY", "DirectLink", "Endpoint", "serve"]
ACCESS_KEY = "AKIDEXAMPLE0"
SECRET_KEY = "secret-of-the-tests/+0"
NODE = NodeId("n1@0123456789abcdef")
OWNER_ID = "0a" * 32


def formation(region: str = "us-east-1") -> FormationRecord:
    """Return the formation record of a single-node cluster."""
    member = Member(
        node=NODE,
        address="127.0.0.1:1",
        blob_address="127.0.0.1:2",
        s3_address="127.0.0.1:3",
    )
    return FormationRecord(
        cluster_id=b"c" * 16,
        members=(member,),
        root_access_key=AccessKeyId(ACCESS_KEY),
        root_secret_key=SECRET_KEY,
        token_secret=b"t" * 32,
        owner_id=OWNER_ID,
        region=region,
        created_ms=1_760_000_000_000,
    )


class StoreViews:
    """A ``CatalogReader`` on the writer's LMDB environment, which a process can open only once."""

    def __init__(self, store: CatalogStore) -> None:
        self._store = store

    def view(self, index: int = 0, generation: int = 0) -> View:
        view = self._store.view()
        assert view.applied_index >= index
        assert self._store.generation >= generation
        return view

    def allows_long_views(self) -> bool:
        return self._store.allows_long_views()


class DirectLink:
    """A ``CoreLink`` without a core. Each command is one log entry and is applied at once.

    ``fail_barriers`` and ``fail_proposals`` make the next calls fail as they would without a
    quorum.
    """

    def __init__(self, store: CatalogStore) -> None:
        self._store = store
        self._count = 0
        self.slowdown = Slowdown()
        self.fail_barriers = False
        self.proposal_error: Unavailable | OutcomeUnknown | None = None
        self.barrier_count = 0
        self.damage: list[str] = []
        self.state = NodeState(
            node=NODE,
            cluster_id=b"c" * 16,
            is_formed=True,
            leader=NODE,
            is_leader=True,
            members=(
                MemberState(
                    node=NODE,
                    address="127.0.0.1:1",
                    blob_address="127.0.0.1:2",
                    s3_address="127.0.0.1:3",
                    is_reachable=True,
                ),
            ),
            write_quorum=1,
        )

    @property
    def applied_index(self) -> int:
        return self._store.applied()[0]

    async def propose(self, command: Command, *, deadline_s: float = COMMIT_S_MAX) -> Result:
        if self.proposal_error is not None:
            raise self.proposal_error
        self._count += 1
        index, term = self._store.applied()
        operation = Operation(
            request_id=RequestId(b"s" * 8 + self._count.to_bytes(8, "big")),
            first_index=index,
            command=encode_command(command),
        )
        entry = LogEntry(
            index=index + 1,
            term=term + 1,
            kind=EntryKind.OPERATIONS,
            payload=encode_entry([operation]),
        )
        (results,) = self._store.apply([entry])
        assert isinstance(results, list)
        return decode_result(results[0])

    async def barrier(self, key: object = None) -> Barrier:
        self.barrier_count += 1
        if self.fail_barriers:
            raise Unavailable("no majority")
        return Barrier(generation=self._store.generation, index=self._store.applied()[0])

    def report_damage(self, text: str) -> None:
        self.damage.append(text)

    def restore_row(self, row_key: bytes, original: bytes) -> None:
        raise AssertionError("there is no other member")


@dataclass
class Endpoint:
    """A running endpoint, with the internals that tests inspect."""

    host: str
    port: int
    link: DirectLink
    store: CatalogStore
    files: BlobFiles
    services: Services
    server: HttpServer
    data: Path
    loop: asyncio.AbstractEventLoop

    def client(self) -> RawClient:
        """Open a new connection to the endpoint."""
        credentials = Credentials(access_key=ACCESS_KEY, secret_key=SECRET_KEY)
        return RawClient(self.host, self.port, credentials)

    def blob_files(self) -> list[Path]:
        """Return all blob files, complete or partial."""
        found = (self.data / "blobs").rglob("*")
        return [path for path in found if path.is_file() and not path.name.endswith("lock")]

    def waits_for_a_body(self) -> bool:
        """Whether a request has passed every early check and now waits for more of its body."""
        connections = self.server.connections()
        return any(each.is_reading_body and each.deadline is not None for each in connections)

    def expire_deadlines(self) -> None:
        """Make every wait for a client time out now."""

        def expire() -> None:
            for connection in self.server.connections():
                if connection.deadline is not None:
                    connection.deadline = 0.0

        self.loop.call_soon_threadsafe(expire)

    def start[T](self, work: Coroutine[Any, Any, T]) -> Future[T]:
        """Start ``work`` on the endpoint's loop."""
        return asyncio.run_coroutine_threadsafe(work, self.loop)


@contextmanager
def serve(
    data: Path,
    *,
    settings: S3Settings | None = None,
    tls: ssl.SSLContext | None = None,
    is_open: bool = True,
    trusted_proxies: Sequence[str] = (),
    master_keys: MasterKeys | None = None,
) -> Iterator[Endpoint]:
    """Run an endpoint on a new catalog in ``data``."""
    settings = settings or S3Settings()
    log.configure(level="warning")  # request lines would bury the events that tests check
    started: list[Endpoint] = []
    ready = threading.Event()
    stop: list[asyncio.Event] = []

    async def main() -> None:
        stop.append(asyncio.Event())
        async with _Parts(data, settings, tls, is_open, trusted_proxies, master_keys) as endpoint:
            started.append(endpoint)
            ready.set()
            await stop[0].wait()

    thread = threading.Thread(target=lambda: event_loop.run(main()), daemon=True)
    thread.start()
    try:
        deadline = time.monotonic() + 20
        while not ready.wait(0.1):
            if not thread.is_alive() or time.monotonic() >= deadline:
                raise Unreached("the endpoint did not start")
        yield started[0]
    finally:
        if started:
            started[0].loop.call_soon_threadsafe(stop[0].set)
        thread.join(20)


class _Parts:
    """Builds an endpoint as a gateway does, and shuts it down."""

    def __init__(
        self,
        data: Path,
        settings: S3Settings,
        tls: ssl.SSLContext | None,
        is_open: bool,
        trusted_proxies: Sequence[str],
        master_keys: MasterKeys | None,
    ) -> None:
        self._data = data
        self._settings = settings
        self._tls = tls
        self._is_open = is_open
        self._trusted_proxies = trusted_proxies
        self._master_keys = master_keys

    async def __aenter__(self) -> Endpoint:
        clock, ids = SystemClock(), SystemIds()
        data = self._data
        data.mkdir(parents=True, exist_ok=True)
        self._store = CatalogStore.create(data / "catalog", formation(self._settings.region))
        link = DirectLink(self._store)
        access = CatalogClient(link, StoreViews(self._store))
        (data / "blobs").mkdir()
        prepare_directories(str(data / "blobs"))
        self._files = BlobFiles(str(data / "blobs"), on_fatal=lambda error: None)
        credentials = NodeCredentials(TlsState(keys=(b"k" * 32,)))
        identity = PeerIdentity(cluster_id=b"c" * 16, node=NODE, credentials=credentials)
        self._peers = PeerClient(identity, slowdown=Slowdown())
        lost: list[BlobId] = []
        self._executor = ThreadPoolExecutor(2)
        members = MemberAddresses(link)
        reader = BlobReader(
            self._files, self._peers, self_id=NODE, members=tuple, on_lost=lost.append
        )
        writer = BlobWriter(
            self._files,
            self._peers,
            self_id=NODE,
            is_named=access.is_named,
            was_deleted=access.was_deleted,
            on_late_holder=lambda blob, node: None,
        )
        services = Services.build(
            access,
            members=members,
            blob_writer=writer,
            blob_reader=reader,
            copier=Copier(new_hasher, self._executor),
            clock=clock,
            ids=ids,
            master_keys=self._master_keys,
        )
        app = S3App(
            settings=self._settings,
            ids=ids,
            metrics=Metrics(),
            clock=SystemClock(),
            shows_index=True,
            trusted_proxies=self._trusted_proxies,
        )
        gate = Authenticator(access, settings=self._settings, clock=clock)
        handlers = Handlers(
            services=services,
            gate=gate,
            settings=self._settings,
            clock=clock,
            admission=UploadAdmission(self._executor),
        )
        if self._is_open:
            app.open(gate, handlers.dispatch, cors=handlers.settings, forms=handlers.forms)
            app.probes.open(access)
        self._server = HttpServer(app)
        listener = socket.create_server(("127.0.0.1", 0))
        port = listener.getsockname()[1]
        listener.setblocking(False)
        await self._server.listen(listener, self._tls)
        return Endpoint(
            host="127.0.0.1",
            port=port,
            link=link,
            store=self._store,
            files=self._files,
            services=services,
            server=self._server,
            data=data,
            loop=asyncio.get_running_loop(),
        )

    async def __aexit__(self, *_: object) -> None:
        await self._server.close(drain_s=2.0)
        await self._peers.close()
        self._files.close()
        self._store.close()
        self._executor.shutdown()
