"""A small HTTP/1.1 server for the admin listener: one request at a time per connection, small bodies.

Not aiohttp: importing it costs a core 0.3 s of CPU at its start and 15 MiB for ever, for six routes.
"""

from __future__ import annotations

import asyncio
import re
import socket
from collections.abc import Awaitable, Callable, Collection
from dataclasses import dataclass
from http import HTTPStatus
from operator import attrgetter
from typing import Final

from sos.base.limits import LISTEN_BACKLOG
from sos.base.telemetry import log
from sos.net.connection_limits import giving_way, places

_HEAD_BYTES_MAX: Final = 16 * 1024
_HEAD_LINES_MAX: Final = 100
_BODY_BYTES_MAX: Final = 64 * 1024
_LENGTH_DIGITS_MAX: Final = 19  # int() refuses thousands of them with an error of its own
_REQUEST_S_MAX: Final = 10.0  # for a body to come, and for an answer to be taken
_IDLE_S_MAX: Final = 60.0
_APART_S: Final = 0.004  # two requests, of whomever: Raft shares this loop
_SHARED_APART_S: Final = 0.02  # two answers for one path: a status costs a round of Raft
_CONNECTIONS_MAX: Final = 64
_CONNECTIONS_SHARE: Final = 8  # of the core's descriptors
_ABSOLUTE_FORM: Final = re.compile(r"(?i:https?)://[^/?]+(.*)")  # RFC 9112 3.2.2
_SINGLE_HEADERS: Final = ("host", "content-length")


@dataclass(frozen=True, slots=True, kw_only=True)
class Request:
    """``path`` as sent, without the query; header names in lower case."""

    method: str
    path: str
    headers: dict[str, str]
    body: bytes
    client: str = ""  # the peer's IP address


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


@dataclass(slots=True, kw_only=True, eq=False)
class _Client:
    """One connection. ``turn``: shared by all of its host, so that hosts take turns."""

    host: str
    turn: asyncio.Lock
    task: asyncio.Task[None]
    is_changing: bool = False  # its request may change something: it must hear the answer


class HttpServer:
    """Serves ``handler`` on a listening socket."""

    def __init__(
        self,
        handler: Handler,
        *,
        listener: socket.socket,
        at_once: Collection[str] = (),
        shared: Collection[str] = (),
    ) -> None:
        """``at_once``: paths that cost next to nothing, and so wait for no turn.

        ``shared``: paths whose GET tells everybody the same; all who wait for one have one turn, and one answer.
        """
        self._at_once = at_once
        self._shared_next_s = dict.fromkeys(shared, 0.0)
        self._handler = handler
        self._listener = listener
        self._tasks: set[asyncio.Task[object]] = set()
        self._clients: dict[_Client, None] = {}  # who was not served for the longest time first
        self._coming: dict[str, asyncio.Task[Response]] = {}  # shared answers that are not begun
        self._turn = asyncio.Lock()
        self._next_turn_s = 0.0

    async def start(self) -> None:
        self._server = await asyncio.start_server(
            self._connected, sock=self._listener, limit=_HEAD_BYTES_MAX, backlog=LISTEN_BACKLOG
        )

    async def close(self) -> None:
        """Stop listening and end every connection."""
        self._server.close()
        for task in self._tasks:
            task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)

    def _keep(self, task: asyncio.Task[object]) -> None:
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)

    async def _connected(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        task = asyncio.current_task()
        assert task is not None
        self._keep(task)
        host = (writer.get_extra_info("peername") or ("",))[0]
        turn = next((one.turn for one in self._clients if one.host == host), asyncio.Lock())
        client = _Client(host=host, turn=turn, task=task)
        self._clients[client] = None
        self._make_room()
        try:
            await self._serve(client, reader, writer)
        except (ConnectionError, TimeoutError, asyncio.IncompleteReadError):
            return  # the client went away, or says nothing
        except asyncio.CancelledError:
            # It gave way, or ``close`` ended it. asyncio's streams (3.11) would report that as a failed callback.
            return
        except Exception:  # noqa: BLE001 - a worker loop: a request's bug must not stop a core
            log.error("admin.request.bug", exc_info=True)
        finally:
            self._clients.pop(client, None)
            writer.transport.abort()  # ``close`` would wait for a client that reads nothing

    def _make_room(self) -> None:
        """Clients that only hold their places, or flood them, lock no probe out."""
        movable = [one for one in self._clients if not one.is_changing]
        most = places(_CONNECTIONS_MAX, share=_CONNECTIONS_SHARE)
        left = max(most - (len(self._clients) - len(movable)), 0)
        for client in giving_way(movable, attrgetter("host"), most=left):
            del self._clients[client]
            client.task.cancel()

    async def _serve(
        self, client: _Client, reader: asyncio.StreamReader, writer: asyncio.StreamWriter
    ) -> None:
        writer.transport.set_write_buffer_limits(0)  # so ``drain`` waits for the last byte
        is_open = True
        while is_open:
            try:
                request = await _read_request(reader, client.host)
            except BadRequest as error:
                is_open = False
                writer.write(_encode(Response(status=error.status, body=b""), is_open=False))
            else:
                is_open = request.headers.get("connection", "").lower() != "close"
                response = await self._answer(client, request)
                if writer.is_closing():
                    return
                writer.write(_encode(response, is_open=is_open, is_head=request.method == "HEAD"))
                self._clients[client] = self._clients.pop(client, None)
            async with asyncio.timeout(_REQUEST_S_MAX):
                await writer.drain()

    async def _answer(self, client: _Client, request: Request) -> Response:
        is_read = request.method in ("GET", "HEAD")
        if is_read and request.path in self._shared_next_s:
            if request.path not in self._coming:
                self._coming[request.path] = asyncio.create_task(self._answer_all(request))
                self._keep(self._coming[request.path])
            return await asyncio.shield(self._coming[request.path])
        if request.path in self._at_once:
            await asyncio.sleep(0)
        else:
            async with client.turn:
                await self._wait_for_turn()
        client.is_changing = not is_read
        try:
            return await self._handler(request)
        finally:
            client.is_changing = False

    async def _answer_all(self, request: Request) -> Response:
        loop = asyncio.get_running_loop()
        await asyncio.sleep(self._shared_next_s[request.path] - loop.time())
        await self._wait_for_turn()
        self._shared_next_s[request.path] = loop.time() + _SHARED_APART_S
        del self._coming[request.path]  # who asks from now on gets a later one
        try:
            return await self._handler(request)
        except Exception:  # noqa: BLE001 - all may have left, and an error that nobody takes stops a core
            log.error("admin.request.bug", exc_info=True)
            return Response(status=500, body=b"")

    async def _wait_for_turn(self) -> None:
        loop = asyncio.get_running_loop()
        async with self._turn:
            await asyncio.sleep(self._next_turn_s - loop.time())
            self._next_turn_s = loop.time() + _APART_S


async def _read_request(reader: asyncio.StreamReader, client: str) -> Request:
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
    return Request(method=method, path=path, headers=headers, body=body, client=client)


def _parse_head(head: bytes) -> tuple[str, str, dict[str, str]]:
    """Raises: BadRequest."""
    if head.count(b"\n") > _HEAD_LINES_MAX:
        raise BadRequest(431)
    try:
        lines = head.decode("ascii").split("\r\n")[:-2]
        method, target, version = lines[0].split(" ")
    except ValueError as error:
        raise BadRequest(400) from error
    if absolute := _ABSOLUTE_FORM.fullmatch(target):
        target = "/" + absolute[1].removeprefix("/")
    if version not in ("HTTP/1.1", "HTTP/1.0") or not target.startswith("/"):
        raise BadRequest(400)
    headers: dict[str, str] = {}
    for line in lines[1:]:
        name, colon, value = line.partition(":")
        if not colon or not name or name != name.strip():
            raise BadRequest(400)
        name, value = name.lower(), value.strip()
        if name in headers:
            if name in _SINGLE_HEADERS or name.startswith("x-sos-"):
                raise BadRequest(400)
            value = f"{headers[name]}, {value}"  # RFC 9110 5.3
        headers[name] = value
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
