"""The client of the bulk channel (``sos.admin.bulk``): sessions, calls and retries."""

import asyncio
import os
import re
import secrets
import ssl
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping
from contextlib import asynccontextmanager
from typing import Final, Self

from sos.admin.bulk.frames import (
    BUFFER_BYTES,
    PROTOCOL,
    SESSION_PATH,
    STALL_S_MAX,
    Buffer,
    FrameStream,
    Kind,
    Message,
    decode_item,
    decode_message,
)
from sos.admin.client import (
    CONNECT_S_MAX,
    RESPONSE_S_MAX,
    AdminRefused,
    AdminResponse,
    AdminUnreachable,
    TlsFailed,
    challenge_of,
    decode_response,
    describe_refusal,
    for_terminal,
    not_a_node,
)
from sos.admin.endpoint import AdminEndpoint
from sos.admin.signing import CHALLENGE_PATH, RANDOM_BYTES, RequestSignature
from sos.base.errors import SosError
from sos.base.limits import SPIN_UP_S_MAX
from sos.base.packing import pack
from sos.base.timing.backoff import Backoff
from sos.net.address import Address

RETRY_S_MAX: Final = 60.0  # covers an election, or the restart of a node
_PAUSE_S_MIN: Final = 0.05
_PAUSE_S_MAX: Final = 2.0
# A working gateway sends heartbeats, except while its event loop waits for a disk.
_SILENCE_S_MAX: Final = 2 * SPIN_UP_S_MAX
_IDLE_S_MAX: Final = STALL_S_MAX / 2
_ERROR_BYTES_MAX: Final = 64 * 1024
_STATUS: Final = re.compile(rb"HTTP/1\.[01] (\d{3})")
_LENGTH: Final = re.compile(rb"\r\ncontent-length: *(\d{1,9})\r\n", re.IGNORECASE)


class BulkRefused(SosError):
    """The call failed, and repeating it will not help. ``status`` is an HTTP status, or 0."""

    def __init__(self, message: str, status: int = 0) -> None:
        super().__init__(message)
        self.status = status


class BulkUnreachable(BulkRefused):
    """The node has never answered this client. Another node may."""


class BulkInterrupted(SosError):
    """The call did not finish, and may have been applied in part. A repetition may succeed."""


class RetryBudget:
    """The back-off and time limit for a call's retries. Use a new budget after any progress."""

    def __init__(self, retry_s_max: float) -> None:
        self._retry_s_max = retry_s_max
        self._deadline_s: float | None = None
        self._backoff = Backoff(_PAUSE_S_MIN, _PAUSE_S_MAX)

    async def wait(self, error: BulkInterrupted) -> None:
        """Pause before the next attempt. Raises: ``error`` once the time is used up."""
        now_s = asyncio.get_running_loop().time()
        if self._deadline_s is None:
            self._deadline_s = now_s + self._retry_s_max
        if now_s >= self._deadline_s:
            raise error
        await asyncio.sleep(self._backoff.next_pause_s())


class ClientCall:
    """A call in progress. Every method raises BulkInterrupted if the connection fails.

    If the route responds while it still reads, send and receive in separate tasks. Otherwise both
    sides may wait for the other to read.
    """

    def __init__(self, stream: FrameStream, address: Address) -> None:
        self._stream = stream
        self._address = address
        self._is_sent = self._is_received = False

    @property
    def is_complete(self) -> bool:
        """Whether both directions have ended, so that the session can carry another call."""
        return self._is_sent and self._is_received

    async def send_message(self, message: Message) -> None:
        await self._send(Kind.MESSAGE, pack(message))

    async def send_bytes(self, data: Buffer) -> None:
        await self._send(Kind.BYTES, data)

    async def finish(self) -> None:
        """End the request."""
        await self._send(Kind.END, b"")
        self._is_sent = True

    async def receive(self) -> Message | bytes | None:
        """Return the next item, or None after the authenticated end. Raises: BulkRefused."""
        if self._is_received:
            return None
        try:
            kind, payload = await self._stream.receive()
            while kind is Kind.HEARTBEAT:
                kind, payload = await self._stream.receive()
            self._is_received = kind in (Kind.END, Kind.ERROR)
            if kind is not Kind.ERROR:
                return decode_item(kind, payload)
            status, text = decode_message(payload)
        except ConnectionError as error:
            raise _interrupted(self._address, error) from error
        raise _failure(self._address, status, for_terminal(text))

    async def receive_message(self) -> Message:
        """Return the next item, which must be a message. Raises: BulkRefused."""
        item = await self.receive()
        if not isinstance(item, list):
            raise BulkRefused(f"the node at {self._address} sent an unexpected response")
        return item

    async def _send(self, kind: Kind, payload: Buffer) -> None:
        try:
            await self._stream.send(kind, payload)
        except ConnectionError as error:
            raise _interrupted(self._address, error) from error


class BulkClient:
    """Makes calls to one node. Concurrent calls use separate sessions, which are then reused."""

    def __init__(
        self, address: Address, root_secret: str, *, retry_s_max: float = RETRY_S_MAX
    ) -> None:
        self.address = AdminEndpoint.of(address)
        self._root_secret = root_secret
        self._retry_s_max = retry_s_max
        self._idle: list[tuple[FrameStream, float]] = []
        self._has_answered = False

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        while self._idle:
            self._idle.pop()[0].abort()
        await asyncio.sleep(0)  # The loop closes the sockets in its next iteration.

    @asynccontextmanager
    async def call(self, route: str, arguments: Message) -> AsyncIterator[ClientCall]:
        """Start a call, without retries. Raises: BulkRefused, BulkInterrupted."""
        stream = self._take_idle() or await self._open_session()
        call = ClientCall(stream, self.address)
        try:
            stream.write(Kind.CALL, pack([route, arguments]))
            yield call
        finally:
            if call.is_complete:
                self._idle.append((stream, asyncio.get_running_loop().time()))
            else:
                stream.abort()

    async def request(self, route: str, arguments: Message) -> Message:
        """Return the only message of an idempotent call, with retries. Raises: as ``call``."""
        return await self.retrying(lambda: self.request_once(route, arguments))

    async def request_once(self, route: str, arguments: Message) -> Message:
        """Like ``request``, but without retries."""
        async with self.call(route, arguments) as call:
            await call.finish()
            message = await call.receive_message()
            await call.receive()
            return message

    async def retrying[T](self, attempt: Callable[[], Awaitable[T]]) -> T:
        """Repeat ``attempt`` while it raises BulkInterrupted, for a bounded time."""
        backoff = self.backoff()
        while True:
            try:
                return await attempt()
            except BulkInterrupted as error:
                await backoff.wait(error)

    def backoff(self) -> RetryBudget:
        return RetryBudget(self._retry_s_max)

    def _take_idle(self) -> FrameStream | None:
        while self._idle:
            stream, since_s = self._idle.pop()
            if stream.is_open and asyncio.get_running_loop().time() - since_s < _IDLE_S_MAX:
                return stream
            stream.abort()
        return None

    async def _connect(self) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
        """Open a connection to the admin port. Nothing else depends on the transport."""
        host = self.address.host
        port = self.address.port
        try:
            return await asyncio.open_connection(
                host, port, ssl=self.address.tls, limit=BUFFER_BYTES
            )
        except ssl.SSLEOFError:  # The node has stopped during the handshake.
            raise
        except ssl.SSLError as error:
            raise TlsFailed(self.address.describe_tls_error(error)) from error

    async def _open_session(self) -> FrameStream:
        try:
            if self.address.check is not None:
                await asyncio.to_thread(self.address.check, "POST", RESPONSE_S_MAX)
            async with asyncio.timeout(CONNECT_S_MAX):
                reader, writer = await self._connect()
            async with asyncio.timeout(RESPONSE_S_MAX):
                try:
                    return await self._upgrade(reader, writer)
                except BaseException:
                    writer.transport.abort()
                    raise
        except AdminRefused as error:
            raise BulkRefused(str(error)) from error
        except AdminUnreachable as error:
            error_type = BulkInterrupted if self._has_answered else BulkUnreachable
            raise error_type(str(error)) from error
        except (OSError, UnicodeError, EOFError, asyncio.LimitOverrunError) as error:
            failure = _interrupted(self.address, error)
            # Only a node that has answered before is worth waiting for.
            raise (failure if self._has_answered else BulkUnreachable(str(failure))) from error

    async def _upgrade(
        self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter
    ) -> FrameStream:
        writer.write(self._request_head("GET", CHALLENGE_PATH, {}))
        response = await self._read_response(reader)
        if response.status == 503:
            raise _failure(self.address, response.status, response.message)
        proof = RequestSignature.of(
            self._root_secret,
            challenge=challenge_of(response, self.address),
            nonce=secrets.token_hex(RANDOM_BYTES),
            method="POST",
            path=SESSION_PATH,
            body=b"",
        )
        self._has_answered = True
        upgrade = {"Connection": "Upgrade", "Upgrade": PROTOCOL, "Content-Length": "0"}
        writer.write(self._request_head("POST", SESSION_PATH, proof.headers | upgrade))
        response = await self._read_response(reader)
        if response.status in (404, 405):
            raise BulkRefused(
                f"the node at {self.address} runs an older release without this command: "
                "ask an upgraded node"
            )
        if response.status == 200:
            raise BulkRefused(
                f"{self.address} did not switch to {PROTOCOL}: use the `sos` that the node runs, "
                "and let any proxy pass the Upgrade header"
            )
        if response.status != 101:
            raise _failure(self.address, response.status, response.message)
        stream = FrameStream(reader, writer, proof, is_client=True, timeout_s=_SILENCE_S_MAX)
        await stream.receive()  # The first frame proves that the gateway knows the root secret.
        return stream

    def _request_head(self, method: str, path: str, headers: Mapping[str, str]) -> bytes:
        lines = [f"{method} {path} HTTP/1.1", f"Host: {self.address.authority}"]
        lines += [f"{name}: {text}" for name, text in headers.items()]
        return "\r\n".join([*lines, "", ""]).encode()

    async def _read_response(self, reader: asyncio.StreamReader) -> AdminResponse:
        """aiohttp's client cannot hand over a connection, except to its own WebSocket."""
        head = await reader.readuntil(b"\r\n\r\n")
        status = _STATUS.match(head)
        length = _LENGTH.search(head)
        size_bytes = int(length[1]) if length else 0
        if status is None or size_bytes > _ERROR_BYTES_MAX:
            raise not_a_node(self.address)
        return decode_response(int(status[1]), await reader.readexactly(size_bytes))


def _failure(address: Address, status: int, text: str) -> BulkInterrupted | BulkRefused:
    message = describe_refusal(address, status, text)
    return BulkInterrupted(message) if status in (502, 503, 504) else BulkRefused(message, status)


def _interrupted(address: Address, error: Exception) -> BulkInterrupted:
    if isinstance(error, ssl.SSLError):  # Its errno is not that of the system.
        cause = "the TLS connection failed"
    elif isinstance(error, OSError) and (error.errno or 0) > 0:
        cause = os.strerror(error.errno or 0)  # asyncio's own text is "Connect call failed"
    elif isinstance(error, EOFError):
        cause = "the connection was closed"
    else:
        cause = str(error) or "timed out"
    return BulkInterrupted(f"no answer from the admin listener at {address}: {cause}")
