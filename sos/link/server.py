"""The core's end of the link: one connection per gateway process."""

from __future__ import annotations

import asyncio
import socket
import struct
from typing import Any, Final, Protocol, cast

from sos.catalog.schema.model import BlobId
from sos.link.address import Address
from sos.link.protocol import (
    VERSION,
    Answer,
    Barrier,
    FrameBuffer,
    Job,
    Kind,
    NodeState,
    ProtocolError,
    Watch,
    answers_by_frame,
    check_blob_ids,
    check_operations,
    check_watch,
    encode_frame,
    encode_state,
)

_CREDENTIALS: Final = struct.Struct("iII")  # ``struct ucred`` of unix(7)


class LinkHandler(Protocol):
    """The core's handlers for frames from gateways. They run on the loop and must not block."""

    def on_gateway(self, connection: GatewayConnection) -> None:
        """Called after a gateway's hello. Its number is ``connection.gateway``."""

    def on_gateway_lost(self, connection: GatewayConnection) -> None: ...

    def on_operations(
        self, connection: GatewayConnection, operations: list[tuple[bytes, int, bytes]]
    ) -> None:
        """Handle (request id, first index, command) rows. Each must eventually be answered."""

    def on_barrier(self, connection: GatewayConnection, round_number: int) -> None: ...

    def on_watch(self, connection: GatewayConnection, bucket_id: int, watch: Watch) -> None: ...

    def on_holders(
        self,
        connection: GatewayConnection,
        report: int,
        gained: tuple[BlobId, ...],
        lost: tuple[BlobId, ...],
        checked_index: int,
    ) -> None: ...

    def on_job_progress(
        self, connection: GatewayConnection, job_id: int, values: dict[str, Any]
    ) -> None: ...

    def on_job_done(
        self, connection: GatewayConnection, job_id: int, is_done: bool, values: dict[str, Any]
    ) -> None: ...

    def on_damage(self, connection: GatewayConnection, text: str) -> None: ...

    def on_restore(
        self, connection: GatewayConnection, row_key: bytes, original: bytes
    ) -> None: ...

    def on_metrics(
        self, connection: GatewayConnection, scrape: int, samples: list[Any]
    ) -> None: ...


class GatewayConnection(asyncio.Protocol):
    """The connection to one gateway. The answers from one loop iteration share a frame."""

    def __init__(self, server: LinkServer, handler: LinkHandler) -> None:
        self.gateway = -1  # The gateway's number, set by its hello.
        self.pid = 0  # The gateway's process id, if the socket reports it.
        self.takes_jobs = False
        self.is_serving = False
        # Whether a heartbeat arrived since the last ``LinkServer.take_silent``.
        self.is_alive = True
        self.is_disk_hung = False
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
        answers, self._answers = self._answers, []
        for rows in answers_by_frame(answers):
            self.send(encode_frame(Kind.RESULTS, self._server.applied_index, rows))

    def pass_barrier(self, round_number: int, barrier: Barrier) -> None:
        self.send(
            encode_frame(Kind.BARRIER_PASSED, round_number, barrier.generation, barrier.index)
        )

    def fail_barrier(self, round_number: int) -> None:
        self.send(encode_frame(Kind.BARRIER_FAILED, round_number))

    def answer_holders(self, report: int, is_committed: bool) -> None:
        self.send(encode_frame(Kind.HOLDERS_ANSWER, report, is_committed))

    def notify_feeds(self, bucket_ids: list[int]) -> None:
        self.send(encode_frame(Kind.FEEDS_CHANGED, bucket_ids))

    def send_job(self, job: Job) -> None:
        self.send(encode_frame(Kind.JOB, job.job_id, job.kind, job.arguments))

    def request_metrics(self, scrape: int) -> None:
        self.send(encode_frame(Kind.METRICS_REQUEST, scrape))

    def send(self, frame: bytes) -> None:
        """Send one frame, or drop it if the gateway has disconnected."""
        if self._transport is not None:
            self._transport.write(frame)

    # --- from the gateway -------------------------------------------------------------------------
    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        # uvloop's transports are not subclasses of asyncio's.
        transport = cast(asyncio.Transport, transport)
        self._transport = transport
        try:
            if (raw := transport.get_extra_info("socket")) is not None:
                credentials = raw.getsockopt(
                    socket.SOL_SOCKET, socket.SO_PEERCRED, _CREDENTIALS.size
                )
                self.pid, _, _ = _CREDENTIALS.unpack(credentials)
        except OSError:
            # After an exception, uvloop would leave the connection open and unread. Closing it
            # makes the gateway reconnect.
            self.abort()

    def data_received(self, data: bytes) -> None:
        try:
            frames = self._buffer.feed(data)
            for fields in frames:
                self._received(fields)
        except ProtocolError:
            self.abort()

    def _received(self, fields: list[Any]) -> None:
        kind, count = fields[0], len(fields)
        if self.gateway < 0:
            self._greet(fields)
        elif kind == Kind.PROPOSE and count == 2:
            self._handler.on_operations(self, check_operations(fields[1]))
        elif kind == Kind.BARRIER and count == 2 and type(fields[1]) is int:
            self._handler.on_barrier(self, fields[1])
        elif kind == Kind.WATCH_FEED and count == 3:
            self._handler.on_watch(self, *check_watch(fields[1], fields[2]))
        elif kind == Kind.HOLDERS and count == 5 and type(fields[1]) is type(fields[4]) is int:
            gained, lost = check_blob_ids(fields[2]), check_blob_ids(fields[3])
            self._handler.on_holders(self, fields[1], gained, lost, fields[4])
        elif kind == Kind.JOB_PROGRESS and count == 3 and type(fields[2]) is dict:
            self._handler.on_job_progress(self, fields[1], fields[2])
        elif kind == Kind.JOB_DONE and count == 4 and type(fields[3]) is dict:
            self._handler.on_job_done(self, fields[1], fields[2] is True, fields[3])
        elif kind == Kind.DAMAGE and count == 2:
            self._handler.on_damage(self, str(fields[1]))
        elif kind == Kind.RESTORE and [*map(type, fields[1:])] == [bytes, bytes]:
            self._handler.on_restore(self, fields[1], fields[2])
        elif kind == Kind.ALIVE and count == 2:
            self.is_alive, self.is_disk_hung = True, fields[1] is True
        elif kind == Kind.SERVING and count == 1:
            self.is_serving = True
        elif kind == Kind.TAKES_JOBS and count == 1:
            self.takes_jobs = True
        elif kind == Kind.METRICS and count == 3 and type(fields[2]) is list:
            self._handler.on_metrics(self, fields[1], fields[2])
        else:
            raise ProtocolError(f"unknown frame of kind {kind}")

    def _greet(self, fields: list[Any]) -> None:
        if len(fields) != 4 or fields[:2] != [Kind.HELLO, VERSION] or type(fields[2]) is not int:
            raise ProtocolError("expected a hello of this link version")
        if fields[3] != self._server.token:
            raise ProtocolError("the gateway belongs to another supervisor")
        self.gateway = fields[2]
        self.send(encode_state(self._server.state))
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
        self._handler = handler
        self._address = address
        self._listener: socket.socket | None = None

    async def start(self) -> None:
        """Start listening. Gateways that started earlier retry until then."""
        self.loop = asyncio.get_running_loop()
        self._listener = self._address.listen()
        self._server = await self.loop.create_server(
            lambda: GatewayConnection(self, self._handler), sock=self._listener
        )

    def push_state(self, state: NodeState) -> None:
        """Send ``state`` to every gateway, including those that connect later."""
        self.state = state
        self.applied_index = max(self.applied_index, state.applied_index)
        frame = encode_state(state)
        for connection in self.connections:
            connection.send(frame)

    def flush(self) -> None:
        """Send the queued answers to every gateway."""
        for connection in self.connections:
            connection.flush()

    @property
    def is_serving(self) -> bool:
        """Whether any gateway serves S3 requests."""
        return any(connection.is_serving for connection in self.connections)

    def take_silent(self) -> list[GatewayConnection]:
        """Return the gateways that sent no heartbeat since the last call. They send one per
        second.
        """
        silent = [connection for connection in self.connections if not connection.is_alive]
        for connection in self.connections:
            connection.is_alive = False
        return silent

    def first_gateway(self) -> GatewayConnection | None:
        """Return the connection of gateway 0 if it accepts jobs."""
        ready = (c for c in self.connections if c.gateway == 0 and c.takes_jobs)
        return next(ready, None)

    async def close(self) -> None:
        """Stop listening and close all connections."""
        if self._listener is None:
            return
        self._server.close()
        for connection in list(self.connections):
            connection.abort()
        self._address.remove()
        self._address.close()
