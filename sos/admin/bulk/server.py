"""Runs the calls of bulk sessions in a gateway.

The server has its own private socket, to which only the admin process connects. No S3 request can
reach it. A session carries one call at a time, and ends when its root key is revoked or replaced.
"""

import asyncio
import json
import socket
from collections.abc import Awaitable, Callable, Mapping
from contextlib import suppress
from typing import Final

from sos.admin.bulk.frames import (
    BUFFER_BYTES,
    HEARTBEAT_INTERVAL_S,
    SESSION_PATH,
    STALL_S_MAX,
    Buffer,
    FrameStream,
    InvalidFrame,
    Kind,
    Message,
    decode_item,
    decode_message,
)
from sos.admin.channel import open_stream
from sos.admin.signing import RequestSignature
from sos.base.errors import (
    NotFound,
    OutcomeUnknown,
    Refusal,
    Unavailable,
    forget_frames,
    is_shortage,
)
from sos.base.packing import pack
from sos.base.reporting.telemetry import log
from sos.catalog.schema.model import AccessKeyRecord
from sos.net.listener import Listener

_BUG: Final = "internal error: the node's log has the details"


class _RootChanged(Refusal):
    status = 403


class BulkCall:
    """A call, as its handler sees it. Every method raises ConnectionError if the client is gone."""

    def __init__(
        self,
        stream: FrameStream,
        route: str,
        arguments: Message,
        *,
        access_key: str,
        client: str,
        check: Callable[[], None],
    ) -> None:
        """``check`` raises if the session may not continue."""
        self.arguments = arguments
        self.access_key = access_key  # of the root key
        self._stream = stream
        self._check = check
        self._is_received = False
        self._log_fields = {"action": route, "access_key": access_key, "client": client}

    def audit(self, outcome: str, subject: Mapping[str, object]) -> None:
        """Log one change that this call has made or refused."""
        log.info_soon("bulk.change", {**self._log_fields, **subject, "outcome": outcome})

    async def receive(self) -> Message | bytes | None:
        """Return the next item of the request, or None after its authenticated end."""
        is_checked = self._stream.has_frame  # It arrived before the last check.
        item = await self._next()
        if not is_checked:
            self._check()
        return item

    async def send_message(self, message: Message) -> None:
        await self._send(Kind.MESSAGE, pack(message))

    async def send_bytes(self, data: Buffer) -> None:
        await self._send(Kind.BYTES, data)

    async def discard_request(self) -> None:
        """Read the rest of the request, so that the client gets to read the response."""
        while await self._next() is not None:
            pass

    async def _next(self) -> Message | bytes | None:
        if self._is_received:
            return None
        if not self._stream.has_frame:
            await asyncio.sleep(0)  # A client that sends fast must not delay S3 requests.
        item = decode_item(*await self._stream.receive())
        self._is_received = item is None
        return item

    async def _send(self, kind: Kind, payload: Buffer) -> None:
        self._check()
        await self._stream.send(kind, payload)
        await asyncio.sleep(0)  # A client that reads fast must not delay S3 requests.


BulkHandler = Callable[[BulkCall], Awaitable[None]]


class BulkServer:
    """Accepts the sessions that the admin process relays, and routes their calls."""

    def __init__(self, listener: socket.socket, root_key: Callable[[], AccessKeyRecord]) -> None:
        """``root_key`` reads the local catalog, and may raise Unavailable."""
        self._root_key = root_key
        # Accepting one connection per loop iteration spreads a client's sessions over the gateways.
        self._listener = Listener(listener, self._accept, name="bulk", accepts_per_turn=1)
        self._routes: dict[str, BulkHandler] = {}
        self._tasks: set[asyncio.Task[None]] = set()

    def add_route(self, name: str, handler: BulkHandler) -> None:
        """Serve calls of ``name``.

        A Refusal or a ValueError from the handler is final for the client. After Unavailable or
        OutcomeUnknown, the client may repeat the call.
        """
        assert name not in self._routes
        self._routes[name] = handler

    def start(self) -> None:
        self._listener.start(asyncio.get_running_loop())

    async def close(self) -> None:
        """Stop accepting, and end every session. The clients resume with another gateway."""
        await self._listener.stop()
        for task in self._tasks:
            task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)

    async def _accept(self, connected: socket.socket) -> None:
        with suppress(OSError):
            task = asyncio.create_task(self._serve(*await open_stream(connected, BUFFER_BYTES)))
            self._tasks.add(task)
            task.add_done_callback(self._tasks.discard)

    async def _serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        client = ""
        try:
            async with asyncio.timeout(STALL_S_MAX):
                opening = json.loads(await reader.readuntil())
            client = opening["client"]
            root = self._root_key()
            proof = RequestSignature.verified(
                root.secret_key,
                method="POST",
                path=SESSION_PATH,
                headers=opening["headers"],
                body=bytes.fromhex(opening["body"]),
            )
            if proof is None:  # The root key was replaced after the core had checked it.
                return
            stream = FrameStream(reader, writer, proof, is_client=False, timeout_s=STALL_S_MAX)
            await stream.send(Kind.HEARTBEAT)
            while True:
                await self._serve_call(stream, root, client)
        except InvalidFrame as error:
            log.warning("bulk.frame.invalid", client=client, why=str(error))
        except (OSError, asyncio.IncompleteReadError, Unavailable) as error:
            forget_frames(error)  # The client has left, or it reconnects.
        finally:
            writer.transport.abort()

    async def _serve_call(self, stream: FrameStream, root: AccessKeyRecord, client: str) -> None:
        kind, payload = await stream.receive()
        match (kind, decode_message(payload)):
            case (Kind.CALL, [str(route), list(arguments)]):
                call = BulkCall(
                    stream,
                    route,
                    arguments,
                    access_key=root.access_key,
                    client=client,
                    check=lambda: self._check_root(root),
                )
            case _:
                raise InvalidFrame("expected a call")
        heartbeats = asyncio.create_task(_send_heartbeats(stream))
        try:
            failure = await self._run(route, call, root)
        finally:
            heartbeats.cancel()
        if failure is None:
            await stream.send(Kind.END)
        else:
            await stream.send(Kind.ERROR, pack(failure))
        await call.discard_request()

    async def _run(
        self, route: str, call: BulkCall, root: AccessKeyRecord
    ) -> tuple[int, str] | None:
        """Run a handler. Return the status and the text of its error, if it fails."""
        try:
            self._check_root(root)
            if route not in self._routes:
                raise NotFound("the node runs a release without this call: ask an upgraded node")
            await self._routes[route](call)
        except ConnectionError:
            raise
        except Refusal as error:
            forget_frames(error)
            return error.status, str(error)
        except ValueError as error:
            return 400, str(error)
        except (Unavailable, OutcomeUnknown) as error:
            forget_frames(error)
            return 503, str(error)
        except Exception as error:  # noqa: BLE001 - a bug must end only its own call
            if is_shortage(error):
                return 503, "the node is out of memory, threads or file descriptors"
            log.error("bulk.call.bug", route=route, exc_info=True)
            return 500, _BUG
        return None

    def _check_root(self, opened_with: AccessKeyRecord) -> None:
        root = self._root_key()
        if not root.enabled or root.secret_key != opened_with.secret_key:
            raise _RootChanged("the root key has been revoked or replaced: use the current one")


async def _send_heartbeats(stream: FrameStream) -> None:
    while True:
        await asyncio.sleep(HEARTBEAT_INTERVAL_S)
        stream.write(Kind.HEARTBEAT)
