"""Helpers that run several node transports over real sockets in one process."""

import asyncio
import socket
from collections.abc import Callable
from dataclasses import dataclass, field

from sos.base.timing.clock import Clock, SystemClock, SystemIds
from sos.base.timing.slowdown import Slowdown
from sos.net.tls_state import TlsState
from sos.peer.credentials import NodeCredentials
from sos.raft.transport.boot_numbers import PeerBoots
from sos.raft.transport.identity_rules import LocalIdentity
from sos.raft.transport.interface import TransportSettings
from sos.raft.transport.node_transport import NodeTransport
from tests.support.faults.simdisk import SimDisk
from tests.support.ports import own_ports
from tests.support.unreached import Unreached

KEY = b"the cluster key of these tests"
CLUSTER = b"c" * 16
DEADLINE_S = 10.0
# No port is handed out twice, because a port is briefly free while its node restarts.
_PORTS = iter(range(*own_ports()))


def listening_socket(port: int = 0) -> socket.socket:
    """Listen on a loopback port outside the range that outgoing connections use."""
    while True:
        sock = socket.socket()
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        try:
            sock.bind(("127.0.0.1", port or next(_PORTS)))
            sock.listen(256)
        except OSError:
            sock.close()
            if port:
                raise
        else:
            return sock


def address_of(sock: socket.socket) -> str:
    host, port = sock.getsockname()[:2]
    return f"{host}:{port}"


def node_id(name: str, incarnation: int = 0) -> str:
    return f"{name}@{incarnation:016x}"


async def until(condition: Callable[[], bool], what: str, deadline_s: float = DEADLINE_S) -> None:
    """Wait for ``condition``, and fail with ``what`` after the deadline."""
    loop = asyncio.get_running_loop()
    end = loop.time() + deadline_s
    while not condition():
        if loop.time() >= end:
            raise Unreached(f"not within {deadline_s} s: {what}")
        await asyncio.sleep(0.002)


@dataclass
class Recorder:
    """A RaftHandler that records its calls."""

    events: list[tuple[str, str]] = field(default_factory=list)
    frames: list[tuple[str, bytes]] = field(default_factory=list)

    def on_connected(self, peer: str, /) -> None:
        self.events.append(("+", peer))

    def on_disconnected(self, peer: str, /) -> None:
        self.events.append(("-", peer))

    def on_frame(self, peer: str, frame: bytes, /) -> None:
        assert self.is_connected(peer), "a frame outside of its connection"
        self.frames.append((peer, frame))

    def is_connected(self, peer: str) -> bool:
        own = [sign for sign, node in self.events if node == peer]
        assert own == ["+", "-"] * (len(own) // 2) + ["+"] * (len(own) % 2), own
        return len(own) % 2 == 1


@dataclass
class Node:
    """A transport with its listener and a recorder."""

    transport: NodeTransport
    listener: socket.socket
    handler: Recorder

    @property
    def id(self) -> str:
        return self.transport.identity.node

    @property
    def address(self) -> str:
        return address_of(self.listener)

    async def close(self) -> None:
        await self.transport.close()
        self.listener.close()


def credentials_of(key: bytes = KEY, **state) -> NodeCredentials:
    return NodeCredentials(TlsState(keys=(key,), **state))


def make_node(
    name: str,
    *,
    incarnation: int = 0,
    boot: int = 1,
    cluster_id: bytes | None = CLUSTER,
    epoch: int = 0,
    key: bytes = KEY,
    clock: Clock | None = None,
    listener: socket.socket | None = None,
    settings: TransportSettings | None = None,
    boots: PeerBoots | None = None,
    left_behind: Callable[[int, str], None] | None = None,
    credentials: NodeCredentials | None = None,
    stop: Callable[[BaseException], None] = lambda _: None,
) -> Node:
    listener = listener or listening_socket()
    handler = Recorder()
    transport = NodeTransport(
        identity=LocalIdentity(
            node=node_id(name, incarnation), boot=boot, cluster_id=cluster_id, epoch=epoch
        ),
        credentials=credentials or credentials_of(key),
        listener=listener,
        clock=clock or SystemClock(),
        slowdown=Slowdown(),
        ids=SystemIds(),
        boots=boots or PeerBoots.load(SimDisk(), "/"),
        settings=settings or TransportSettings(),
        left_behind=left_behind,
        stop=stop,
    )
    transport.set_raft_handler(handler)
    return Node(transport, listener, handler)


async def start_all(*nodes: Node) -> None:
    """Start the nodes, each dialing all of the others."""
    for node in nodes:
        node.transport.set_peers({other.id.partition("@")[0]: other.address for other in nodes})
        await node.transport.start()


async def connected(*nodes: Node) -> None:
    """Wait until each node is connected to all of the others."""
    wanted = {node.id for node in nodes}
    await until(
        lambda: all(set(node.transport.connected()) == wanted - {node.id} for node in nodes),
        "all connected",
    )


async def close_all(*nodes: Node) -> None:
    for node in nodes:
        await node.close()
