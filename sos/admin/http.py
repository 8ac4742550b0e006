"""A small HTTP/1.1 server for the admin listener: one request at a time per connection, small bodies.

Not aiohttp: importing it costs a core 0.3 s of CPU at its start and 15 MiB for ever, for six routes.
"""

from __future__ import annotations

import asyncio
import socket
from collections.abc import Awaitable, Callable, Collection
from dataclasses import dataclass, field
from http import HTTPStatus
from typing import Final

from sos.crowds import places
from sos.limits import LISTEN_BACKLOG
from sos.telemetry import log

_HEAD_BYTES_MAX: Final = 16 * 1024
_HEAD_LINES_MAX: Final = 100
_BODY_BYTES_MAX: Final = 64 * 1024
_LENGTH_DIGITS_MAX: Final = 19  # int() refuses thousands of them with an error of its own
_REQUEST_S_MAX: Final = 10.0  # for a body to come, and for an answer to be taken
_IDLE_S_MAX: Final = 60.0
_APART_S: Final = 0.004  # two requests, of whomever: Raft shares this loop
_CONNECTIONS_MAX: Final = 64
_CONNECTIONS_SHARE: Final = 8  # of the core's descriptors


@dataclass(frozen=True, slots=True, kw_only=True)
class Request:
    """``path`` as sent, without the query; header names in lower case."""

    method: str
    path: str
    headers: dict[str, str]
    body: bytes


@dataclass(frozen=True, slots=True, kw_only=True)
class Response:
    status: int
    body: bytes
    content_type: str = "text/plain; charset=utf-8"
    headers: tuple[tuple[str, str], ...] = ()


class BadRequest(Exception):
    """The bytes are no request that this server takes: answered with ``status``, then closed."""

    def __init__(self, status: int) -> None:
        super().__init__(status)
        self.status = status


Handler = Callable[[Request], Awaitable[Response]]


@dataclass(slots=True, kw_only=True)
class _State:
    """What is known of the running connections."""

    tasks: set[asyncio.Task[None]] = field(default_factory=set)
    waiting: dict[asyncio.StreamWriter, None] = field(default_factory=dict)  # the longest first
    is_closing: bool = False


class HttpServer:
    """Serves ``handler`` on a listening socket."""

    def __init__(
        self, handler: Handler, *, listener: socket.socket, at_once: Collection[str] = ()
    ) -> None:
        """``at_once``: paths that cost next to nothing, and so wait for no turn."""
        self._at_once = at_once
        self._handler = handler
        self._listener = listener
        self._state = _State()
        self._turn = asyncio.Lock()
        self._next_turn_s = 0.0

    async def start(self) -> None:
        self._server = await asyncio.start_server(
            self._connected, sock=self._listener, limit=_HEAD_BYTES_MAX, backlog=LISTEN_BACKLOG
        )

    async def close(self) -> None:
        """Stop listening and end every connection."""
        self._server.close()
        self._state.is_closing = True
        for task in self._state.tasks:
            task.cancel()
        await asyncio.gather(*self._state.tasks, return_exceptions=True)

    async def _connected(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        task = asyncio.current_task()
        assert task is not None
        most = places(_CONNECTIONS_MAX, share=_CONNECTIONS_SHARE)
        if len(self._state.tasks) >= most and not self._make_room():
            writer.close()
            return
        self._state.tasks.add(task)
        try:
            await self._serve(reader, writer)
        except (ConnectionError, TimeoutError, asyncio.IncompleteReadError):
            return  # the client went away, or says nothing
        except asyncio.CancelledError:
            # Ended by ``close``. asyncio's streams (3.11) report a cancelled connection as a failed callback.
            if not self._state.is_closing:
                raise
        except Exception:  # noqa: BLE001 - a worker loop: a request's bug must not stop a core
            log.error("admin.request.bug", exc_info=True)
        finally:
            self._state.tasks.discard(task)
            writer.transport.abort()  # ``close`` would wait for a client that reads nothing

    def _make_room(self) -> bool:
        """Whoever was not served for the longest time gives way: clients that only hold their places lock no probe out."""
        oldest = next(iter(self._state.waiting), None)
        if oldest is not None:
            del self._state.waiting[oldest]
            oldest.transport.abort()
        return oldest is not None

    async def _serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        writer.transport.set_write_buffer_limits(0)  # so ``drain`` waits for the last byte
        is_open = True
        while is_open:
            try:
                request = await self._next_request(reader, writer)
            except BadRequest as error:
                is_open = False
                writer.write(_encode(Response(status=error.status, body=b""), is_open=False))
            else:
                is_open = request.headers.get("connection", "").lower() != "close"
                response = await self._handler(request)
                if writer.is_closing():
                    return
                writer.write(_encode(response, is_open=is_open, is_head=request.method == "HEAD"))
            async with asyncio.timeout(_REQUEST_S_MAX):
                await writer.drain()

    async def _next_request(
        self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter
    ) -> Request:
        self._state.waiting[writer] = None
        try:
            request = await _read_request(reader)
            await (
                asyncio.sleep(0) if request.path in self._at_once else self._wait_for_turn(writer)
            )
        finally:
            self._state.waiting.pop(writer, None)
        return request

    async def _wait_for_turn(self, writer: asyncio.StreamWriter) -> None:
        """Raises: ConnectionError: it gave way meanwhile."""
        loop = asyncio.get_running_loop()
        async with self._turn:
            if writer.is_closing():
                raise ConnectionAbortedError
            await asyncio.sleep(self._next_turn_s - loop.time())
            self._next_turn_s = loop.time() + _APART_S


async def _read_request(reader: asyncio.StreamReader) -> Request:
    """The next request. Raises: BadRequest, IncompleteReadError, TimeoutError."""
    async with asyncio.timeout(_IDLE_S_MAX):
        try:
            head = await reader.readuntil(b"\r\n\r\n")
        except asyncio.LimitOverrunError as error:
            raise BadRequest(431) from error
    method, path, headers = _parse_head(head)
    length = headers.get("content-length", "0")
    if "transfer-encoding" in headers:
        raise BadRequest(411)
    if not length.isascii() or not length.isdigit() or len(length) > _LENGTH_DIGITS_MAX:
        raise BadRequest(400)
    if int(length) > _BODY_BYTES_MAX:
        raise BadRequest(413)
    async with asyncio.timeout(_REQUEST_S_MAX):
        body = await reader.readexactly(int(length))
    return Request(method=method, path=path, headers=headers, body=body)


def _parse_head(head: bytes) -> tuple[str, str, dict[str, str]]:
    """Raises: BadRequest."""
    if head.count(b"\n") > _HEAD_LINES_MAX:
        raise BadRequest(431)
    try:
        lines = head.decode("ascii").split("\r\n")[:-2]
        method, target, version = lines[0].split(" ")
    except ValueError as error:
        raise BadRequest(400) from error
    if version not in ("HTTP/1.1", "HTTP/1.0") or not target.startswith("/"):
        raise BadRequest(400)
    headers: dict[str, str] = {}
    for line in lines[1:]:
        name, colon, value = line.partition(":")
        if not colon or not name or name != name.strip() or name.lower() in headers:
            raise BadRequest(400)
        headers[name.lower()] = value.strip()
    if version == "HTTP/1.0":
        headers["connection"] = "close"
    return method, target.partition("?")[0], headers


def _encode(response: Response, *, is_open: bool, is_head: bool = False) -> bytes:
    reason = HTTPStatus(response.status).phrase
    lines = [
        f"HTTP/1.1 {response.status} {reason}",
        f"Content-Type: {response.content_type}",
        f"Content-Length: {len(response.body)}",
        f"Connection: {'keep-alive' if is_open else 'close'}",
        *(f"{name}: {value}" for name, value in response.headers),
    ]
    head = "\r\n".join(lines).encode("ascii") + b"\r\n\r\n"
    return head if is_head else head + response.body
