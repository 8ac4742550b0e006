"""A framed TCP connection of the blob port, which receives data without copying it.

The port uses its own framing instead of HTTP for two reasons. Authentication is bound to the
connection and to each frame's position in it, and bodies arrive in aligned buffers that direct I/O
can write from.
"""

from __future__ import annotations

import asyncio
import socket
import sys
from collections import deque
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager, suppress
from typing import Final, TypeVar, cast

from sos.base.checksum import crc64nvme
from sos.base.limits import KIB, MIB, PEER_BODY_IDLE_S_MAX
from sos.blob.rpc.errors import PeerUnreachable
from sos.blob.rpc.messages import (
    CRC,
    FRAME_HEAD,
    FRAME_KINDS,
    HEAD_BYTES_MAX,
    Frame,
    Seal,
    WireError,
    length_max,
)
from sos.blob.store.buffers import aligned_buffer

Buffer = bytes | bytearray | memoryview
_Result = TypeVar("_Result")
_CORE_HELLO: Final = b"SOSN"  # The first bytes from a core that dialed this port by mistake.
# This reply is longer than the hello that the core expects, so the core can tell that it reached
# the wrong port. Other unauthenticated clients get no reply.
_WRONG_PORT: Final = b"this is the blob port of sos; the node port is the one below"
# The receive buffer before authentication.
_HANDSHAKE_BUFFER_BYTES: Final = FRAME_HEAD.size + HEAD_BYTES_MAX
# An unauthenticated peer needs only two frames, HELLO and PROOF. Without this limit, parsing a
# flood of empty frames would cost a second per MiB.
_HANDSHAKE_FRAMES_MAX: Final = 2
_BUFFER_BYTES: Final = 32 * KIB
_RECEIVED_BYTES_MAX: Final = 2 * MIB  # Reading pauses above this, and TCP slows the sender.
_SENDING_BYTES_MAX: Final = 1 * MIB
_MOVING_BYTES_MIN: Final = 32 * KIB  # A body that advances by less than this counts as stalled.
_POLL_S: Final = 1.0
if sys.platform == "darwin":  # The command line imports this module on macOS.
    _TCP_KEEPIDLE: Final = socket.TCP_KEEPALIVE
else:
    _TCP_KEEPIDLE: Final = socket.TCP_KEEPIDLE
# TCP keepalive (RFC 9293 section 3.8.4). A side that only waits for a response would otherwise
# never notice that its peer lost power, even after the peer has rebooted. A probe is sent every 5
# s, and the connection ends after a minute without a reply.
_SOCKET_OPTIONS: Final = (
    (socket.IPPROTO_TCP, socket.TCP_NODELAY, 1),
    (socket.IPPROTO_TCP, _TCP_KEEPIDLE, 5),
    (socket.IPPROTO_TCP, socket.TCP_KEEPINTVL, 5),
    (socket.IPPROTO_TCP, socket.TCP_KEEPCNT, 12),
    (socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1),
)


class BlobConnection(asyncio.BufferedProtocol):
    """Sends and receives frames. At most one task may read, and one may write, at a time.

    The handshake sets ``seal_out`` and ``seal_in``. Using sealed frames before that is a bug.
    """

    def __init__(self, *, takes_uploads: bool = False) -> None:
        """``takes_uploads`` counts received data against the upload memory budget.

        Responses are not counted, because they have their own budget and may have slow readers.
        """
        self._takes_uploads = takes_uploads
        self.seal_out: Seal | None = None
        self.seal_in: Seal | None = None
        self._transport: asyncio.Transport | None = None
        self._closed_early = False  # Closed before the transport existed.
        self._trusted = False
        self._buffer = memoryview(bytearray(_HANDSHAKE_BUFFER_BYTES))
        self._buffered = 0
        self._kind = 0  # The type of the frame whose payload is being received.
        self._payload: memoryview | None = None
        self._filled = 0
        self._received: deque[tuple[int, memoryview]] = deque()
        self._received_bytes = 0
        self._reader: asyncio.Future[None] | None = None
        self._writer: asyncio.Future[None] | None = None
        self._is_writing_paused = False
        self._lost: Exception | None = None

    # --- called by the transport ------------------------------------------------------------------
    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast(asyncio.Transport, transport)
        if self._closed_early:
            self._transport.abort()
            return
        self._transport.set_write_buffer_limits(high=_SENDING_BYTES_MAX)
        raw = transport.get_extra_info("socket")
        if raw is not None:
            for option in _SOCKET_OPTIONS:
                raw.setsockopt(*option)

    def connection_lost(self, error: Exception | None) -> None:
        self._fail(error or ConnectionResetError("closed by the other side"))

    def eof_received(self) -> bool:
        self._fail(ConnectionResetError("closed by the other side"))
        return False

    def pause_writing(self) -> None:
        self._is_writing_paused = True

    def resume_writing(self) -> None:
        self._is_writing_paused = False
        _wake(self._writer)

    def get_buffer(self, sizehint: int) -> memoryview:
        if self._payload is not None:
            return self._payload[self._filled :]
        return self._buffer[self._buffered :]

    def buffer_updated(self, count: int) -> None:
        if self._payload is not None:
            self._filled += count
            if self._filled == len(self._payload):
                self._take(self._kind, self._payload)
                self._payload = None
            return
        self._buffered += count
        try:
            self._parse_frames()
        except WireError as error:
            if not self._trusted and bytes(self._buffer[: len(_CORE_HELLO)]) == _CORE_HELLO:
                self.write_frame(Frame.REFUSED, _WRONG_PORT)
            self._fail(error)
            self.close()

    def _parse_frames(self) -> None:
        """Parse the frames in the receive buffer. A long frame continues in a buffer of its own."""
        position, stop = 0, self._buffered
        while stop - position >= FRAME_HEAD.size:
            kind, length = FRAME_HEAD.unpack_from(self._buffer, position)
            self._check_head(kind, length)
            start = position + FRAME_HEAD.size
            if stop - start < length and start + length > len(self._buffer):
                # The data after the checksum is page-aligned, for direct I/O.
                payload = aligned_buffer(length, skip=CRC.size, is_held=self._takes_uploads)
                self._filled = stop - start
                payload[: self._filled] = self._buffer[start:stop]
                self._kind, self._payload = kind, payload
                position = stop
                break
            if stop - start < length:
                break
            position = start + length
            self._take(kind, memoryview(bytes(self._buffer[start:position])))
        rest = stop - position
        if rest and position:
            self._buffer[:rest] = bytes(self._buffer[position:stop])
        self._buffered = rest

    def _check_head(self, kind: int, length: int) -> None:
        """Validate a frame header before allocating anything.

        An unauthenticated peer may send only handshake frames.
        """
        if kind not in FRAME_KINDS or length > length_max(kind):
            raise WireError("not a frame of the blob protocol")
        if not self._trusted and kind > Frame.REFUSED:
            raise WireError("a request before the handshake")
        if not self._trusted and len(self._received) >= _HANDSHAKE_FRAMES_MAX:
            raise WireError("too many frames during the handshake")

    def _take(self, kind: int, payload: memoryview) -> None:
        self._received.append((kind, payload))
        self._received_bytes += len(payload)
        if self._received_bytes >= _RECEIVED_BYTES_MAX and self._transport is not None:
            self._transport.pause_reading()
        _wake(self._reader)

    def _fail(self, error: Exception) -> None:
        if self._lost is None:
            self._lost = error
        _wake(self._reader)
        _wake(self._writer)

    # --- used by client and server ----------------------------------------------------------------
    @property
    def is_usable(self) -> bool:
        """Whether the connection is healthy and has no unread frames."""
        return self._lost is None and not self._received and not self.is_closing

    @property
    def has_frame(self) -> bool:
        return bool(self._received)

    @property
    def is_closing(self) -> bool:
        """Whether the connection is closed or closing."""
        return self._transport is None or self._transport.is_closing()

    @property
    def unsent_bytes(self) -> int:
        """Bytes that were written and that the socket has not taken yet."""
        if self._transport is None or self._transport.is_closing():
            return 0
        return self._transport.get_write_buffer_size()

    def trust(self, seal_in: Seal, seal_out: Seal) -> None:
        """Mark the handshake as complete, which allows requests and bodies."""
        self.seal_in, self.seal_out = seal_in, seal_out
        self._trusted = True
        larger = memoryview(bytearray(_BUFFER_BYTES))
        larger[: self._buffered] = self._buffer[: self._buffered]
        self._buffer = larger

    async def read_frame(self) -> tuple[Frame, memoryview]:
        """Return the next frame. The caller sets the deadline.

        Raises: PeerUnreachable if the connection is lost, WireError.
        """
        while not self._received:
            if self._lost is not None:
                if isinstance(self._lost, WireError):
                    raise self._lost
                raise PeerUnreachable(f"connection lost: {self._lost}") from self._lost
            self._reader = asyncio.get_running_loop().create_future()
            await self._reader
        kind, payload = self._received.popleft()
        before, self._received_bytes = self._received_bytes, self._received_bytes - len(payload)
        if before >= _RECEIVED_BYTES_MAX > self._received_bytes and not self.is_closing:
            assert self._transport is not None
            self._transport.resume_reading()
        return Frame(kind), payload

    async def read_while_moving(self) -> tuple[Frame, memoryview]:
        """Like ``read_frame``, but time out if the frame stops arriving."""
        return await _while_moving(self.read_frame, lambda: self._filled)

    async def read_sealed(self, *expected: Frame) -> tuple[Frame, bytes]:
        """Return the next frame, which must be sealed and of an ``expected`` type.

        Raises: as ``read_frame``.
        """
        kind, payload = await self.read_frame()
        if kind not in expected:
            raise WireError(f"unexpected frame {kind.name}")
        return kind, self.open_seal(kind, payload)

    def open_seal(self, kind: Frame, payload: memoryview) -> bytes:
        assert self.seal_in is not None
        return self.seal_in.unwrap(kind, bytes(payload))

    def write_frame(self, kind: Frame, payload: bytes) -> None:
        """Queue a short frame. On a lost connection this does nothing; the reader gets the
        error.
        """
        if not self.is_closing:
            assert self._transport is not None
            self._transport.write(FRAME_HEAD.pack(kind, len(payload)) + payload)

    def write_sealed(self, kind: Frame, content: bytes) -> None:
        """Queue a frame that carries a MAC."""
        assert self.seal_out is not None
        self.write_frame(kind, self.seal_out.wrap(kind, content))

    async def write_data(self, data: Buffer, crc: int) -> None:
        """Send one piece of a body, waiting while the peer does not read.

        ``data`` must not change until it is sent. Raises: PeerUnreachable.
        """
        self.queue_data(data, crc)
        await self.drain()

    def queue_data(self, data: Buffer, crc: int) -> None:
        """Queue one piece of a body. The caller must drain the connection."""
        if not self.is_closing:
            assert self._transport is not None
            head = FRAME_HEAD.pack(Frame.DATA, CRC.size + len(data)) + CRC.pack(crc)
            self._transport.write(head)
            self._transport.write(data)

    async def drain_while_moving(self) -> None:
        """Like ``drain``, but time out if the socket stops accepting bytes."""
        await _while_moving(self.drain, lambda: self.unsent_bytes)

    async def drain(self) -> None:
        """Wait until the write buffer is below its limit. Raises: PeerUnreachable."""
        while self._is_writing_paused and self._lost is None:
            self._writer = asyncio.get_running_loop().create_future()
            await self._writer
        if self._lost is not None:
            raise PeerUnreachable(f"connection lost: {self._lost}") from self._lost

    @property
    def remote(self) -> str:
        """The peer's host, or an empty string before the connection is made."""
        peer = None if self._transport is None else self._transport.get_extra_info("peername")
        return str(peer[0]) if peer else ""

    def close(self) -> None:
        """Close the connection after sending the queued data."""
        if self._transport is not None:
            self._transport.close()
        self._closed_early = True

    def abort(self) -> None:
        """Close the connection immediately, discarding the queued data."""
        if self._transport is not None:
            self._transport.abort()
        self._closed_early = True


def data_of(payload: memoryview) -> tuple[memoryview, int]:
    """Verify a DATA frame, and return its data and checksum. Raises: WireError."""
    if len(payload) < CRC.size:
        raise WireError("malformed data")
    (crc,) = CRC.unpack_from(payload)
    data = payload[CRC.size :]
    if crc64nvme(data) != crc:
        raise WireError("a piece of a body fails its checksum")
    return data, crc


@asynccontextmanager
async def deadline(seconds: float) -> AsyncIterator[None]:
    """Like ``asyncio.timeout``, but raise PeerUnreachable."""
    try:
        async with asyncio.timeout(seconds):
            yield
    except TimeoutError as error:
        raise PeerUnreachable("no answer in time") from error


async def _while_moving(
    wait: Callable[[], Awaitable[_Result]], position: Callable[[], int]
) -> _Result:
    """Await ``wait`` for as long as ``position`` advances.

    On a slow link, one block can take longer than the idle timeout. Raises: PeerUnreachable.
    """
    mark, idle_s = position(), 0.0
    while idle_s < PEER_BODY_IDLE_S_MAX:
        with suppress(TimeoutError):
            async with asyncio.timeout(_POLL_S):
                return await wait()
        idle_s += _POLL_S
        if abs(position() - mark) >= _MOVING_BYTES_MIN:
            mark, idle_s = position(), 0.0
    raise PeerUnreachable("no answer in time")


def _wake(waiter: asyncio.Future[None] | None) -> None:
    if waiter is not None and not waiter.done():
        waiter.set_result(None)
