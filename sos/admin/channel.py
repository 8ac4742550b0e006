"""The private channel that carries admin requests from the admin process to the core.

Each request has its own connection to a private socket. A message is a u32 length and a msgpack
array. Both ends run the same release. If a connection closes without a response, the outcome of
its request is unknown.
"""

import asyncio
import socket
import struct
from contextlib import closing, suppress
from typing import Any, Final

from sos.admin.messages import READ_METHODS, Request, RequestHandler, Response, error_response
from sos.base.packing import PackingError, pack, unpack
from sos.base.reporting.telemetry import log
from sos.net.listener import Listener, adopt
from sos.net.private_socket import PrivateAddress, connect_now

_LENGTH: Final = struct.Struct(">I")
_REQUEST_FIELDS: Final = (
    "method",
    "path",
    "headers",
    "body",
    "client",
    "scheme",
    "tls_version",
    "is_from_browser",
    "is_console_call",
)
_REQUEST_BYTES_MAX: Final = 1024 * 1024
_RESPONSE_BYTES_MAX: Final = 1024 * 1024 * 1024
_ACCEPTS_PER_TURN: Final = 8  # so that a burst of probes cannot delay a heartbeat


class ChannelClient:
    """The end of the channel in the admin process, or in a gateway that serves metrics."""

    def __init__(self, address: PrivateAddress) -> None:
        self._address = address

    async def send(self, request: Request) -> Response:
        """Return the core's response. Raises: ConnectionError if the outcome is unknown.

        There is no deadline, so a probe of a stopped core gets no answer and fails.
        """
        try:
            connected = connect_now(self._address)
        except OSError as error:
            return error_response(503, f"cannot reach the core of this node: {error.strerror}")
        reader, writer = await open_stream(connected)
        with closing(writer):
            _write(writer, *(getattr(request, name) for name in _REQUEST_FIELDS))
            status, body, content_type = await _read(reader, _RESPONSE_BYTES_MAX)
        return Response(status=status, body=body, content_type=content_type)


class ChannelServer:
    """The core's end of the channel. It catches every error, which would stop the core."""

    def __init__(self, handler: RequestHandler, *, listener: socket.socket) -> None:
        self._handler = handler
        self._listener = Listener(
            listener, self._accept, name="admin", accepts_per_turn=_ACCEPTS_PER_TURN
        )
        self._tasks: set[asyncio.Task[None]] = set()

    def start(self) -> None:
        self._listener.start(asyncio.get_running_loop())

    async def close(self) -> None:
        """Stop accepting, and cancel the requests that have no response yet."""
        await self._listener.stop()
        for task in self._tasks:
            task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)

    async def _accept(self, connected: socket.socket) -> None:
        with suppress(OSError):
            task = asyncio.create_task(self._serve(*await open_stream(connected)))
            self._tasks.add(task)
            task.add_done_callback(self._tasks.discard)

    async def _serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with closing(writer), suppress(ConnectionError):
            values = await _read(reader, _REQUEST_BYTES_MAX)
            request = Request(**dict(zip(_REQUEST_FIELDS, values, strict=True)))
            answering = asyncio.create_task(self._answer(request, writer))
            disconnected = asyncio.create_task(_wait_for_close(reader))
            try:
                # A read ends with its connection, so evicted clients leave no work behind. Any
                # other request runs to its end, and so reaches the audit log.
                is_read = request.method in READ_METHODS
                awaited = {answering, disconnected} if is_read else {answering}
                await asyncio.wait(awaited, return_when=asyncio.FIRST_COMPLETED)
            finally:
                answering.cancel()
                disconnected.cancel()
                await asyncio.gather(answering, disconnected, return_exceptions=True)

    async def _answer(self, request: Request, writer: asyncio.StreamWriter) -> None:
        try:
            response = await self._handler(request)
        except Exception:  # noqa: BLE001 - a bug in one request must not stop the core
            log.error("admin.request.bug", exc_info=True)
            if request.method not in READ_METHODS:
                return
            response = Response(status=500, body=b"")
        _write(writer, response.status, response.body, response.content_type)


async def open_stream(
    sock: socket.socket, buffer_bytes: int = 64 * 1024
) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
    """Hand a connected socket to the loop. Raises: OSError."""
    reader = asyncio.StreamReader(buffer_bytes)
    writers: list[asyncio.StreamWriter] = []
    await adopt(sock, asyncio.StreamReaderProtocol(reader, lambda _, new: writers.append(new)))
    return reader, writers.pop()  # Left in the list, the writer would form a reference cycle.


async def _wait_for_close(reader: asyncio.StreamReader) -> None:
    with suppress(OSError):
        await reader.read(1)


def _write(writer: asyncio.StreamWriter, *fields: object) -> None:
    if not writer.is_closing():
        message = pack(fields)
        writer.write(_LENGTH.pack(len(message)) + message)


async def _read(reader: asyncio.StreamReader, bytes_max: int) -> Any:  # noqa: ANN401 - an array
    """Return the fields of the next message. Raises: ConnectionError."""
    try:
        (length,) = _LENGTH.unpack(await reader.readexactly(_LENGTH.size))
        if length > bytes_max:
            raise PackingError(f"a message announces {length} bytes")
        return unpack(await reader.readexactly(length))
    except (asyncio.IncompleteReadError, PackingError) as error:
        raise ConnectionResetError("the admin channel closed without a message") from error
