"""The core's end of the link: one connection per gateway process."""

import asyncio
import socket
from typing import Protocol, cast

from sos.base.reporting.refused_uploads import RefusedUploads
from sos.base.reporting.traffic import NO_TRAFFIC, Traffic
from sos.link import protocol as m
from sos.link.address import Address
from sos.link.protocol import (
    VERSION,
    Answer,
    FrameBuffer,
    NodeState,
    ProtocolError,
    answers_by_frame,
    encode_frame,
)
from sos.net.listener import Listener, adopt
from sos.net.private_socket import peer_pid


class LinkHandler(Protocol):
    """The core's handlers for frames from gateways. They run on the loop and must not block."""

    def on_gateway(self, connection: GatewayConnection) -> None:
        """Called after a gateway's hello. Its number is ``connection.gateway``."""

    def on_gateway_lost(self, connection: GatewayConnection) -> None: ...

    def on_request(self, connection: GatewayConnection, request: m.Message) -> None:
        """Handle any message that is not about the connection itself. Raises: ProtocolError."""


class GatewayConnection(asyncio.Protocol):
    """The connection to one gateway. The answers from one loop iteration share a frame."""

    def __init__(self, server: LinkServer, handler: LinkHandler) -> None:
        self.gateway = -1  # The gateway's number, set by its hello.
        self.pid = 0  # The gateway's process id, if the socket reports it.
        self.takes_jobs = False
        self.is_serving = False
        self.has_reported_losses = False  # Set only at the end of a clean stop.
        # Whether a heartbeat arrived since the last ``LinkServer.take_silent``.
        self.is_alive = True
        self.is_disk_hung = False
        self.disk_wait_s = 0.0
        self.disk_checked_at_ms: int | None = None
        self.is_disk_unchecked: bool | None = None
        self.refused_uploads: RefusedUploads | None = None
        self._server = server
        self._handler = handler
        self._buffer = FrameBuffer()
        self._answers: list[tuple[bytes, int, bytes]] = []
        self._transport: asyncio.Transport | None = None

    # --- to the gateway ---------------------------------------------------------------------------
    def answer(self, request_id: bytes, answer: Answer, payload: bytes = b"") -> None:
        """Queue the answer to one operation. It is dropped if the connection is lost."""
        if not self._answers:
            self._server.loop.call_soon(self.flush)
        self._answers.append((request_id, int(answer), payload))

    def flush(self) -> None:
        """Send the queued answers."""
        answers = self._answers
        self._answers = []
        for rows in answers_by_frame(answers):
            self.send(m.Results(self._server.applied_index, rows))

    def notify_feeds(self, bucket_ids: list[int]) -> None:
        self.send(m.FeedsChanged(bucket_ids))

    def send(self, message: m.Message) -> None:
        """Send one message, or drop it if the gateway has disconnected."""
        if self._transport is not None:
            self._transport.write(encode_frame(message))

    # --- from the gateway -------------------------------------------------------------------------
    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Record the gateway's process id, or abort the connection if that fails."""
        # uvloop's transports are not subclasses of asyncio's.
        transport = cast(asyncio.Transport, transport)
        self._transport = transport
        try:
            if (raw := transport.get_extra_info("socket")) is not None:
                self.pid = peer_pid(raw)
        except OSError:
            # After an exception, uvloop would leave the connection open and unread. Closing it
            # makes the gateway reconnect.
            self.abort()

    def data_received(self, data: bytes) -> None:
        try:
            for message in self._buffer.feed(data):
                self._received(message)
        except ProtocolError:
            self.abort()

    def _received(self, message: m.Message) -> None:
        if self.gateway < 0:
            self._greet(message)
        elif type(message) is m.Heartbeat:
            self.is_alive = True
            self.is_disk_hung = message.is_disk_hung
            self.disk_wait_s = message.disk_wait_s
            self.disk_checked_at_ms = message.disk_checked_at_ms
            self.is_disk_unchecked = message.is_disk_unchecked
            self.refused_uploads = message.refused_uploads
        elif type(message) is m.NewTraffic:
            self._server.traffic += message.traffic
        elif type(message) is m.Serving:
            self.is_serving = True
        elif type(message) is m.LossesReported:
            self.has_reported_losses = True
            self.send(message)
        elif type(message) is m.TakesJobs:
            self.takes_jobs = True
        else:
            self._handler.on_request(self, message)

    def _greet(self, hello: m.Message) -> None:
        if not isinstance(hello, m.Hello) or hello.version != VERSION:
            raise ProtocolError("expected a hello of this link version")
        if hello.token != self._server.token:
            raise ProtocolError("the gateway belongs to another supervisor")
        self.gateway = hello.gateway
        self.send(m.State(self._server.state))
        self._server.connections[self] = None
        self._handler.on_gateway(self)

    def abort(self) -> None:
        if self._transport is not None:
            self._transport.abort()

    def connection_lost(self, exc: Exception | None) -> None:
        self._transport = None
        if self in self._server.connections:
            del self._server.connections[self]
            self._handler.on_gateway_lost(self)


class LinkServer:
    """Listens on DATA/link.sock and pushes the node's state to every gateway."""

    def __init__(self, *, address: Address, token: str, handler: LinkHandler) -> None:
        self.token = token
        self.connections: dict[GatewayConnection, None] = {}  # Ordered by the time of the hello.
        self.state = NodeState()
        self.applied_index = 0  # Sent with every frame of results.
        self.traffic = NO_TRAFFIC  # Of all gateways, since the last ``take_traffic``.
        self._handler = handler
        self._address = address
        self._listener: socket.socket | None = None

    async def start(self) -> None:
        """Start listening. Gateways that started earlier retry until then."""
        self.loop = asyncio.get_running_loop()
        self._listener = self._address.listen()
        self._accepting = Listener(self._listener, self._accept, name="link")
        self._accepting.start(self.loop)

    async def _accept(self, connected: socket.socket) -> None:
        try:
            await adopt(connected, GatewayConnection(self, self._handler))
        except OSError:
            connected.close()

    def push_state(self, state: NodeState) -> None:
        """Send ``state`` to every gateway, including those that connect later."""
        self.state = state
        self.applied_index = max(self.applied_index, state.applied_index)
        for connection in self.connections:
            connection.send(m.State(state))

    def flush(self) -> None:
        """Send the queued answers to every gateway."""
        for connection in self.connections:
            connection.flush()

    @property
    def is_serving(self) -> bool:
        """Whether any gateway serves S3 requests."""
        return any(connection.is_serving for connection in self.connections)

    def take_silent(self) -> list[GatewayConnection]:
        """Return the gateways that sent no heartbeat since the last call.

        They send one per second.
        """
        silent = [connection for connection in self.connections if not connection.is_alive]
        for connection in self.connections:
            connection.is_alive = False
        return silent

    def take_traffic(self) -> Traffic:
        """Return the traffic that the gateways have reported since the last call."""
        traffic = self.traffic
        self.traffic = NO_TRAFFIC
        return traffic

    def first_gateway(self) -> GatewayConnection | None:
        """Return the connection of gateway 0 if it accepts jobs."""
        for connection in self.connections:
            if connection.gateway == 0 and connection.takes_jobs:
                return connection
        return None

    async def close(self) -> None:
        """Stop listening, close all connections, and remove the socket file."""
        if self._listener is None:
            return
        await self._accepting.stop()
        self._listener.close()
        for connection in list(self.connections):
            connection.abort()
        self._address.remove()
        self._address.close()
