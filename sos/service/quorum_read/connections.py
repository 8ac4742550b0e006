"""The connections on which gateways ask each other for their cores' log positions.

A connection starts as ``GET /positions`` on the blob port. After the response it carries only
fixed-size frames, which callbacks handle. The frames have no MAC, so they require TLS.

A request is a round number (8 bytes). A reply is that number, epoch and term (8 each), a role (1),
a digest of the member ids (16) and an index (8), all big-endian. Roles 0 (follower) and 1 (leader)
come with the last index, and role 2 (leader) with the commit index. Term 0 means no position.
"""

import asyncio
import struct
from collections.abc import Callable
from enum import IntEnum
from typing import Final, NamedTuple

from sos.base.limits import PEER_DEAD_S
from sos.blob.rpc.client import PeerClient
from sos.blob.rpc.errors import PeerRefused, PeerUnreachable
from sos.blob.rpc.exchange import PeerExchange
from sos.blob.rpc.handshake import PeerAddress
from sos.blob.rpc.server import PeerServer
from sos.link.position import Position
from sos.peer.credentials import NodeCredentials
from sos.peer.stream import PeerStream

_ROUTE: Final = "/positions"
_REQUEST: Final = struct.Struct(">Q")  # The round number.
_REPLY: Final = struct.Struct(">QQQB16sQ")
_REDIAL_S: Final = 0.5
_REDIAL_REFUSED_S: Final = 5.0  # One of the two nodes may have TLS off.


class Standing(IntEnum):
    """A node's role in a reply."""

    FOLLOWER = 0
    LEADER = 1  # It has committed nothing in its term yet.
    COMMITTING_LEADER = 2


class Reply(NamedTuple):
    """A peer's position when it received a round. Term 0 means that it has none."""

    round_number: int
    epoch: int
    term: int
    standing: int
    members: bytes
    log_index: int  # The commit index of a ``COMMITTING_LEADER``, and otherwise the last index.

    @classmethod
    def of(cls, round_number: int, own: Position | None) -> Reply:
        """Return the reply of a node at the position ``own``."""
        if own is None:
            return cls(round_number, 0, 0, Standing.FOLLOWER, b"", 0)
        if own.commit_index:
            standing = Standing.COMMITTING_LEADER
            index = own.commit_index
        else:
            standing = Standing.LEADER if own.is_leader else Standing.FOLLOWER
            index = own.last_index
        return cls(round_number, own.epoch, own.term, standing, own.members, index)


class _FixedFrames(asyncio.BufferedProtocol):
    """Takes over ``stream``, and passes each frame of ``frame_bytes`` to ``on_frame``."""

    def __init__(
        self, stream: PeerStream, frame_bytes: int, on_frame: Callable[[memoryview], None]
    ) -> None:
        self.closed: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self._stream = stream
        self._on_frame = on_frame
        self._frame = memoryview(bytearray(frame_bytes))
        self._filled = 0
        stream.set_protocol(self)

    def get_buffer(self, sizehint: int) -> memoryview:
        return self._frame[self._filled :] if self._filled else self._frame

    def buffer_updated(self, nbytes: int) -> None:
        self._filled += nbytes
        if self._filled == len(self._frame):
            self._filled = 0
            self._on_frame(self._frame)

    def pause_writing(self) -> None:
        self._stream.abort()  # A correct peer has at most one frame outstanding.

    def connection_lost(self, exc: Exception | None) -> None:
        if not self.closed.done():
            self.closed.set_result(None)


class OpenStreams:
    """Runs a gateway's position connections, and closes those that new credentials exclude."""

    def __init__(self, credentials: NodeCredentials) -> None:
        self._credentials = credentials
        self._streams: dict[PeerStream, None] = {}
        credentials.on_change(self._close_unadmitted)

    async def receive(
        self, stream: PeerStream, frame_bytes: int, on_frame: Callable[[memoryview], None]
    ) -> None:
        """Pass each frame to ``on_frame`` until the connection ends."""
        self._streams[stream] = None
        try:
            self._close_unadmitted()
            if not stream.is_closing():
                await _FixedFrames(stream, frame_bytes, on_frame).closed
        finally:
            del self._streams[stream]
            stream.abort()

    def _close_unadmitted(self) -> None:
        for stream in tuple(self._streams):
            if not self._credentials.admits(stream.peer_credential):
                stream.abort()


def serve_positions(
    server: PeerServer, streams: OpenStreams, position: Callable[[], Position | None]
) -> None:
    """Add the route that answers each request with the current ``position()``."""

    async def handle(exchange: PeerExchange) -> None:
        stream = exchange.upgrade()

        def answer(frame: memoryview) -> None:
            (number,) = _REQUEST.unpack(frame)
            stream.write(_REPLY.pack(*Reply.of(number, position())))

        await streams.receive(stream, _REQUEST.size, answer)
        raise PeerUnreachable("the position connection has ended")

    server.add_route("GET", _ROUTE, handle)


class PositionPeer:
    """The connection to one member. It is dialed on demand, and has one request outstanding."""

    def __init__(
        self,
        address: PeerAddress,
        *,
        client: PeerClient,
        streams: OpenStreams,
        on_reply: Callable[[PositionPeer, Reply], None],
    ) -> None:
        self.address = address
        self.outstanding = 0  # The round that the peer has not answered yet, or 0.
        self._client = client
        self._streams = streams
        self._on_reply = on_reply
        self._loop = asyncio.get_running_loop()
        self._stream: PeerStream | None = None
        self._task: asyncio.Task[None] | None = None
        self._asked_s = 0.0
        self._skipped_until_s = 0.0

    def prepare(self, now_s: float) -> bool:
        """Return whether the peer can be asked now. If it is not connected, start dialing."""
        if now_s < self._skipped_until_s:
            return False
        if self._stream is None:
            if self._task is None or self._task.done():
                self._task = self._loop.create_task(self._run())
            return False
        if self.outstanding and now_s - self._asked_s > self._client.slowdown.stretched(
            PEER_DEAD_S
        ):
            self._stream.abort()
        return not self.outstanding

    def ask(self, round_number: int, now_s: float) -> None:
        """Request the peer's position. ``prepare`` must have returned True."""
        assert self._stream is not None
        self.outstanding = round_number
        self._asked_s = now_s
        self._stream.write(_REQUEST.pack(round_number))

    def skip(self, duration_s: float) -> None:
        """Leave the peer out of the rounds that begin within ``duration_s``."""
        self._skipped_until_s = self._loop.time() + duration_s

    def close(self) -> None:
        """Close the connection, or stop dialing."""
        if self._task is not None:
            self._task.cancel()

    async def _run(self) -> None:
        try:
            self._stream = await self._client.upgrade(self.address, _ROUTE)
            await self._streams.receive(self._stream, _REPLY.size, self._received)
        except PeerRefused:
            self.skip(_REDIAL_REFUSED_S)
        except PeerUnreachable:
            self.skip(_REDIAL_S)
        finally:
            self._stream = None
            self.outstanding = 0

    def _received(self, frame: memoryview) -> None:
        reply = Reply._make(_REPLY.unpack(frame))
        if self.outstanding and reply.round_number == self.outstanding:
            self.outstanding = 0
            self._on_reply(self, reply)
