"""The blob components of several nodes in one process, connected over loopback sockets."""

import asyncio
import random
import socket
import threading
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import asynccontextmanager, contextmanager, suppress
from copy import replace
from pathlib import Path

from sos.base.errors import FatalStop
from sos.base.limits import KIB
from sos.base.timing.clock import Clock
from sos.base.timing.slowdown import Slowdown
from sos.blob.fanout import WrittenBlob
from sos.blob.location import Location
from sos.blob.quorum_writer import BlobWriter
from sos.blob.reader import BlobReader
from sos.blob.replica_pull import ReplicaPuller
from sos.blob.rpc.client import PeerClient
from sos.blob.rpc.handshake import PeerAddress, PeerIdentity
from sos.blob.rpc.server import PeerServer
from sos.blob.store.files import BlobFiles, StoredBlob, prepare_directories
from sos.blob.store.layout import TEMPORARY
from sos.blob.upload_memory import UploadMemory
from sos.catalog.schema.model import BlobId, NodeId
from sos.host.storage.disk import SystemDisk
from sos.net.tls_state import TlsState
from sos.peer.credentials import NodeCredentials
from tests.support.ports import own_ports

CLUSTER = b"cluster-id-16byt"
KEY = b"a cluster key of 32 bytes length"
SIZE = 20 * KIB


def listener() -> socket.socket:
    """Return a listening socket on a port in the range for test nodes."""
    for _ in range(200):
        opened = socket.socket(socket.AF_INET, socket.SOCK_STREAM)
        try:
            opened.bind(("127.0.0.1", random.randint(*own_ports())))
        except OSError:
            opened.close()
            continue
        opened.listen(128)
        return opened
    raise AssertionError("no free port")


def node_id(number: int) -> NodeId:
    return NodeId(f"n{number}@{number:016x}")


class Node:
    """One node's blob files, blob port, client, writer and reader."""

    def __init__(
        self, number: int, path: Path, *, key: bytes = KEY, cluster: bytes = CLUSTER
    ) -> None:
        self.id = node_id(number)
        self.path = path
        path.mkdir()
        prepare_directories(str(path))
        self.fatal: list[FatalStop] = []
        self.disk = SystemDisk()
        self.files = BlobFiles(
            str(path), on_fatal=self.fatal.append, disk=self.disk, reserve_bytes=0
        )
        self.credentials = NodeCredentials(TlsState(keys=(key,)))
        self.identity = PeerIdentity(cluster_id=cluster, node=self.id, credentials=self.credentials)
        self.named: set[BlobId] = set()
        self.deleted: set[BlobId] = set()
        self.lost: list[BlobId] = []
        self.late: list[tuple[BlobId, NodeId]] = []
        self.refused: dict[NodeId, str] = {}
        self.connected: list[NodeId] = []  # The sender of each authenticated connection.
        self.throttled: list[int] = []  # Sizes that the server charged to its rate limit.
        self.memory = UploadMemory()
        self.server = PeerServer(
            self.files,
            self.identity,
            is_named=self.named.__contains__,
            was_deleted=self.deleted.__contains__,
            on_lost=self.lost.append,
            admit=self._admit,
            throttle=self.throttle,
            ledger=self.memory.ledger,
            slowdown=Slowdown(),
        )
        self.peers = PeerClient(self.identity, slowdown=Slowdown())
        self.writer = self.new_writer()
        self.members: list[PeerAddress] = []
        self.location = Location()  # What a reader finds when it looks a blob up again.
        self.decoded: list[int] = []
        self.unreachable: set[str] = set()
        self.reader = BlobReader(
            self.files,
            self.peers,
            self_id=self.id,
            members=lambda: self.members,
            on_lost=self.lost.append,
            locate=self._locate,
            unreachable=lambda: self.unreachable,
            on_decoded=self.decoded.append,
        )
        self.puller = ReplicaPuller(self.files, self.reader.blocks, self_id=self.id)
        self._listener = listener()
        self.address = PeerAddress(
            node=self.id, address=f"127.0.0.1:{self._listener.getsockname()[1]}"
        )

    def set_tls(self, **changes: object) -> None:
        """Change fields of this node's ``TlsState``."""
        self.credentials.update(replace(self.credentials.state, **changes))

    async def _locate(self, _: BlobId) -> Location:
        return self.location

    def _admit(self, sender: NodeId) -> str | None:
        self.connected.append(sender)
        return self.refused.get(sender)

    async def throttle(self, size_bytes: int) -> None:
        self.throttled.append(size_bytes)

    def new_writer(
        self, *, room: UploadMemory | None = None, clock: Clock | None = None
    ) -> BlobWriter:
        return BlobWriter(
            self.files,
            self.peers,
            self_id=self.id,
            is_named=self.named.__contains__,
            was_deleted=self.deleted.__contains__,
            on_late_holder=lambda blob, node: self.late.append((blob, node)),
            room=room or self.memory,
            clock=clock,
        )

    async def start(self, local: socket.socket | None = None) -> None:
        await self.server.start(self._listener, local)

    async def stop_serving(self) -> None:
        """Stop the server, so that the node looks dead to its peers."""
        await _stop_accepting(self._listener)
        await self.server.close()

    async def close(self) -> None:
        await self.writer.close()
        await self.reader.close()
        await self.peers.close()
        await self.stop_serving()
        self._listener.close()
        self.files.close()

    def file(self, blob_id: BlobId) -> Path:
        return self.path / f"{blob_id[-1]:02x}" / blob_id.hex()

    def stored(self) -> list[str]:
        """Return the names of all blobs and temporary files on this disk."""
        return sorted(
            file.name
            for directory in self.path.iterdir()
            if directory.name not in ("pins", "quarantine")
            for file in directory.rglob("*")
            if file.is_file() and file.suffix != ".lock"
        )

    def temporary(self) -> list[Path]:
        return [
            f for f in (self.path / TEMPORARY).rglob("*") if f.is_file() and f.suffix != ".lock"
        ]

    async def put(self, blob_id: BlobId, data: bytes) -> StoredBlob:
        async with self.files.create(blob_id) as sink:
            await sink.write(data)
            return await sink.commit()

    async def write(
        self,
        blob_id: BlobId,
        data: bytes,
        members: Sequence[Node],
        *,
        quorum: int = 2,
        step: int = 100_000,
    ) -> WrittenBlob:
        """Write a blob. Only ``quorum`` replicas are certain, and later members become suspect."""
        return await self.writer.write(
            chunked(data, step),
            blob_id=blob_id,
            members=[member.address for member in members],
            quorum=quorum,
        )

    async def read(
        self,
        written: WrittenBlob | StoredBlob,
        holders: Sequence[Node],
        start: int = 0,
        stop: int | None = None,
    ) -> bytes:
        stream = await self.reader.open(
            blob_id=written.blob_id,
            size_bytes=written.size_bytes,
            crc64=written.crc64,
            holders=[holder.address for holder in holders],
            start=start,
            stop=stop,
        )
        async with stream:
            return b"".join([bytes(view) async for view in stream])


async def _stop_accepting(*listeners) -> None:
    """Let accepted connections reach their handlers. asyncio leaks them if the server closes."""
    for sock in listeners:
        if sock.fileno() >= 0:
            asyncio.get_running_loop().remove_reader(sock.fileno())
    for _ in range(5):  # The transport, the protocol and the handler each start in a later turn.
        await asyncio.sleep(0)


async def chunked(data: bytes, step: int) -> AsyncIterator[bytes]:
    for start in range(0, len(data), step):
        yield data[start : start + step]


@asynccontextmanager
async def nodes(path: Path, count: int) -> AsyncIterator[list[Node]]:
    """Start ``count`` nodes that serve their blob ports."""
    made = [Node(number, path / f"n{number}") for number in range(1, count + 1)]
    try:
        for node in made:
            await node.start()
        yield made
    finally:
        for node in made:
            await node.close()


def blob(number: int) -> BlobId:
    return BlobId(number.to_bytes(8, "big") + number.to_bytes(8, "little"))


def body(size: int) -> bytes:
    unit = b"".join(i.to_bytes(8, "big") for i in range(4099))
    return (unit * (size // len(unit) + 1))[:size]


def run(path: Path, count: int, test: Callable[[list[Node]], Awaitable[None]]) -> None:
    async def main() -> None:
        async with asyncio.timeout(60), nodes(path, count) as made:
            await test(made)

    asyncio.run(main())


async def until(condition: Callable[[], bool]) -> None:
    """Wait on a condition that another task makes true."""
    async with asyncio.timeout(20):
        while not condition():  # noqa: ASYNC110 - the condition has no event
            await asyncio.sleep(0.005)


class DeafPeer:
    """A member that accepts a PUT and then reads nothing, like a paused process."""

    def __init__(self, real: Node) -> None:
        self._real = real
        self._writers: list[asyncio.StreamWriter] = []
        self._tasks: list[asyncio.Future[None]] = []
        self.address = real.address

    async def start(self) -> None:
        host, port = self._real.address.address.split(":")

        async def forward(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
            self._writers.append(writer)
            far_reader, far_writer = await asyncio.open_connection(host, int(port))
            self._writers.append(far_writer)

            async def back() -> None:
                with suppress(OSError):
                    while data := await far_reader.read(65536):
                        writer.write(data)

            self._tasks.append(asyncio.ensure_future(back()))
            # The handshake and the request come in short writes. The body starts with a long one.
            while 0 < len(data := await reader.read(65536)) < 4096:
                far_writer.write(data)

        self._proxy = await asyncio.start_server(forward, sock=listener(), limit=1024)
        port_of_proxy = self._proxy.sockets[0].getsockname()[1]
        self.address = PeerAddress(node=self._real.id, address=f"127.0.0.1:{port_of_proxy}")

    async def stop(self) -> None:
        await _stop_accepting(*self._proxy.sockets)
        self._proxy.close()
        for task in self._tasks:
            task.cancel()
        for writer in self._writers:
            writer.close()


def write(node, number, members, *, size=SIZE, quorum=None, chunks=None):
    return node.writer.write(
        chunks or chunked(body(size), 100_000),
        blob_id=blob(number),
        members=[member.address for member in members],
        quorum=quorum or len(members),
        size_bytes=size,
    )


@contextmanager
def stalled(node, calls=1000):
    """Block the first ``calls`` file creations on the node, and yield the list of their paths."""
    gate, create, blocked = threading.Event(), node.disk.create, []

    def create_later(path):
        if len(blocked) < calls:
            blocked.append(path)
            gate.wait(60)
        return create(path)

    node.disk.create = create_later
    try:
        yield blocked
    finally:
        gate.set()
