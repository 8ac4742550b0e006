"""A connection of the blob port, which queues the frames of a ``PeerStream`` for one task.

Bodies are received, or decrypted, directly into aligned buffers that direct I/O can write from.
"""

import asyncio
import socket
from collections import deque
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import asynccontextmanager, suppress
from typing import Final

from sos.base.checksum import combine_crc64nvme, crc64nvme
from sos.base.limits import KIB, MIB, PEER_BODY_IDLE_S_MAX
from sos.base.timing.slowdown import Slowdown
from sos.blob.rpc.errors import PeerUnreachable
from sos.blob.rpc.messages import CRC, FRAME_KINDS, HEAD_BYTES_MAX, Frame, encode_end, length_max
from sos.blob.store.buffer_ledger import NO_HOLD, UNCOUNTED, BufferLedger, Hold
from sos.blob.store.buffers import aligned_buffer
from sos.net.tcp import TCP_KEEPIDLE
from sos.peer.credentials import NodeCredentials
from sos.peer.frames import FRAME_HEAD, FrameError, FrameReader, encode_frame
from sos.peer.plain import blob as plain
from sos.peer.refusals import HandshakeFailed
from sos.peer.stream import NoTlsAnswer, PeerStream, Role

Buffer = bytes | bytearray | memoryview
_HANDSHAKE_KINDS: Final = range(1, min(Frame))
# The receive buffer before authentication.
_HANDSHAKE_BUFFER_BYTES: Final = FRAME_HEAD.size + HEAD_BYTES_MAX
# An unauthenticated peer needs at most two frames. Without this limit, parsing a flood of
# empty frames would cost a second per MiB.
_HANDSHAKE_FRAMES_MAX: Final = 2
_BUFFER_BYTES: Final = 32 * KIB
_RECEIVED_BYTES_MAX: Final = 2 * MIB  # Reading pauses above this, and TCP slows the sender.
_SENDING_BYTES_MAX: Final = 1 * MIB
_MOVING_BYTES_MIN: Final = 32 * KIB  # A body that advances by less than this counts as stalled.
_POLL_S: Final = 1.0
# TCP keepalive (RFC 9293 section 3.8.4). A side that only waits for a response would otherwise
# never notice that its peer lost power, even after the peer has rebooted. A probe is sent every 5
# s, and the connection ends after a minute without a reply.
_SOCKET_OPTIONS: Final = (
    (socket.IPPROTO_TCP, TCP_KEEPIDLE, 5),
    (socket.IPPROTO_TCP, socket.TCP_KEEPINTVL, 5),
    (socket.IPPROTO_TCP, socket.TCP_KEEPCNT, 12),
    (socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1),
)


class BlobConnection(asyncio.BufferedProtocol):
    """Sends and receives frames. At most one task may read, and one may write, at a time.

    ``stream`` is the protocol to attach to the socket.
    """

    def __init__(
        self,
        credentials: NodeCredentials,
        role: Role,
        ledger: BufferLedger = UNCOUNTED,
        *,
        slowdown: Slowdown,
    ) -> None:
        """A long frame counts in ``ledger`` until it is read. The owner must ``discard_input``."""
        self.stream = PeerStream(self, credentials, role=role)
        self.slowdown: Final = slowdown
        self.seals: plain.Seals | None = None  # Only a connection without TLS has MACs.
        self._credentials = credentials
        self._role = role
        self._ledger = ledger
        self._first_state = credentials.state
        self._is_established = False
        self._trusted = False
        self._frames: FrameReader | None = FrameReader(
            self._check_head,
            buffer_bytes=_HANDSHAKE_BUFFER_BYTES,
            allocate=self._allocate,
        )
        self._partial_hold = NO_HOLD  # For the long frame that is arriving.
        self._received: deque[tuple[int, memoryview, Hold]] = deque()
        self._received_bytes = 0
        self._reader: asyncio.Future[None] | None = None
        self._writer: asyncio.Future[None] | None = None
        self._is_writing_paused = False
        self._lost: Exception | None = None

    # --- called by the stream ---------------------------------------------------------------------
    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._is_established = True
        _wake(self._reader)
        # Without encryption, the socket's transport keeps the caller's buffer instead of a copy. A
        # piece of an upload stops counting after ``drain``, which must then wait for its last byte.
        is_encrypted = self.stream.is_tls and not self.stream.is_local
        may_buffer = is_encrypted or self._role is Role.ACCEPT
        self.stream.set_write_buffer_limits(high=_SENDING_BYTES_MAX if may_buffer else 0)
        raw = transport.get_extra_info("socket")
        if raw is not None and not self.stream.is_local:
            for option in _SOCKET_OPTIONS:
                raw.setsockopt(*option)

    def connection_lost(self, error: Exception | None) -> None:
        self._frames = None  # This releases a partly received frame, and ends a reference cycle.
        self._partial_hold.release()
        self._fail(error or ConnectionResetError("closed by the other side"))

    def pause_writing(self) -> None:
        self._is_writing_paused = True

    def resume_writing(self) -> None:
        self._is_writing_paused = False
        _wake(self._writer)

    def get_buffer(self, sizehint: int) -> memoryview:
        assert self._frames is not None
        return self._frames.space()

    def buffer_updated(self, count: int) -> None:
        frames = self._frames
        assert frames is not None
        frames.filled(count)
        try:
            while (payload := frames.take()) is not None:
                self._take(frames.kind, memoryview(payload))
        except FrameError as error:
            self._fail(error)
            self.close()

    def _check_head(self, kind: int, length: int) -> None:
        """Validate a frame header before allocating anything.

        An unauthenticated peer may send only handshake frames.
        """
        if self._trusted:
            if kind not in FRAME_KINDS or length > length_max(kind):
                raise FrameError("not a frame of the blob protocol")
            return
        if kind in FRAME_KINDS:
            raise FrameError("a request before the handshake")
        if plain.is_core_hello(kind, length):  # Other unauthenticated clients get no reply.
            self.write_frame(plain.Kind.REFUSED, plain.WRONG_PORT)
        if kind not in _HANDSHAKE_KINDS or length > HEAD_BYTES_MAX:
            raise FrameError("not a frame of the blob protocol")
        if len(self._received) >= _HANDSHAKE_FRAMES_MAX:
            raise FrameError("too many frames during the handshake")

    def _allocate(self, length: int) -> memoryview:
        """Return the buffer of a long frame. The data after the checksum is page-aligned."""
        payload = aligned_buffer(length, skip=CRC.size)
        self._partial_hold = self._ledger.hold(payload)
        return payload

    def _take(self, kind: int, payload: memoryview) -> None:
        self._received.append((kind, payload, self._partial_hold))
        self._partial_hold = NO_HOLD
        self._received_bytes += len(payload)
        if self._received_bytes >= _RECEIVED_BYTES_MAX:
            self.stream.pause_reading()
        _wake(self._reader)

    def _fail(self, error: Exception) -> None:
        if self._lost is None:
            self._lost = error
        _wake(self._reader)
        _wake(self._writer)

    # --- used by the handshake --------------------------------------------------------------------
    async def established(self) -> None:
        """Wait until TLS is established or ruled out. Raises: as ``read_handshake``."""
        while not self._is_established:
            await self._wait_for_input()

    async def read_handshake(self) -> tuple[int, bytes]:
        """Return the next frame of the handshake.

        Raises: PeerUnreachable, FrameError, HandshakeFailed, NoTlsAnswer.
        """
        while not self._received:
            await self._wait_for_input()
        kind, payload, hold = self._received.popleft()
        hold.release()
        self._received_bytes -= len(payload)
        return kind, bytes(payload)

    def trust(self, seals: plain.Seals | None) -> None:
        """Mark the handshake as complete, which allows requests and bodies. Raises: FrameError."""
        assert (seals is None) == self.stream.is_tls
        if self._received:
            raise FrameError("too many frames during the handshake")
        self.seals = seals
        self._trusted = True
        if self._frames is not None:
            self._frames.resize(_BUFFER_BYTES)

    async def _wait_for_input(self) -> None:
        lost = self._lost
        if lost is None:
            self._reader = asyncio.get_running_loop().create_future()
            await self._reader
        elif isinstance(lost, FrameError) or (
            not self._trusted and isinstance(lost, HandshakeFailed | NoTlsAnswer)
        ):
            raise lost
        else:
            raise PeerUnreachable(f"connection lost: {lost}") from lost

    # --- used by client and server ----------------------------------------------------------------
    @property
    def is_usable(self) -> bool:
        """Whether the connection is healthy, has no unread frames, and has current credentials."""
        is_idle = self._lost is None and not self._received and not self.stream.is_closing()
        return is_idle and self._first_state is self._credentials.state

    @property
    def is_admitted(self) -> bool:
        """Whether the connection's credentials are still accepted.

        They are not if its cluster key was retired, or if it lacks TLS and the cluster now requires
        it.
        """
        return self._credentials.admits(self.stream.peer_credential)

    @property
    def has_frame(self) -> bool:
        return bool(self._received)

    @property
    def unsent_bytes(self) -> int:
        """Bytes that were written and that the socket has not taken yet."""
        return 0 if self.stream.is_closing() else self.stream.get_write_buffer_size()

    async def read_frame(self) -> tuple[Frame, memoryview]:
        """Return the next frame. The caller sets the deadline, and holds a payload that it keeps.

        Raises: PeerUnreachable if the connection is lost, FrameError.
        """
        while not self._received:
            await self._wait_for_input()
        kind, payload, hold = self._received.popleft()
        hold.release()
        before = self._received_bytes
        self._received_bytes = self._received_bytes - len(payload)
        if before >= _RECEIVED_BYTES_MAX > self._received_bytes:
            self.stream.resume_reading()
        return Frame(kind), payload

    async def read_while_moving(self) -> tuple[Frame, memoryview]:
        """Like ``read_frame``, but time out if the frame stops arriving."""
        if self._received:
            return await self.read_frame()
        return await _while_moving(self.read_frame, self._partial_bytes)

    def _partial_bytes(self) -> int:
        return 0 if self._frames is None else self._frames.partial_bytes

    async def read_control(self, expected: Frame) -> bytes:
        """Return the content of the next frame, which must be of the ``expected`` type.

        Raises: as ``read_frame``.
        """
        kind, payload = await self.read_frame()
        if kind is not expected:
            raise FrameError(f"unexpected frame {kind.name}")
        return self.control_content(kind, payload)

    def control_content(self, kind: Frame, payload: memoryview) -> bytes:
        """Return the authenticated content of a REQUEST, ANSWER or END. Raises: FrameError."""
        content = bytes(payload)
        return content if self.seals is None else self.seals.incoming.unwrap(kind, content)

    def write_frame(self, kind: int, payload: bytes) -> None:
        """Queue a short frame. On a lost connection, only the reader gets the error."""
        self.stream.write(encode_frame(kind, payload))

    def write_control(self, kind: Frame, content: bytes) -> None:
        """Queue a frame that carries no data."""
        self.stream.write(self.control_frame(kind, content))

    def control_frame(self, kind: Frame, content: bytes) -> bytes:
        """Encode a frame that carries no data. Frames must be sent in the order of these calls."""
        assert self._trusted
        if self.seals is not None:
            content = self.seals.outgoing.wrap(kind, content)
        return encode_frame(kind, content)

    def queue_message(self, kind: Frame, head: bytes, pieces: Sequence[Buffer]) -> None:
        """Queue a head, its whole body and the END together. The caller must drain."""
        frames: list[Buffer] = [self.control_frame(kind, head)]
        size_bytes = 0
        crc64 = 0
        for data in pieces:
            crc = crc64nvme(data)
            frames += _data_frame(data, crc)
            size_bytes = size_bytes + len(data)
            crc64 = combine_crc64nvme(crc64, crc, len(data))
        frames.append(self.control_frame(Frame.END, encode_end(size_bytes, crc64)))
        self.stream.writelines(frames)

    async def write_data(self, data: Buffer, crc: int) -> None:
        """Send one piece of a body, waiting while the peer does not read.

        ``data`` must not change until it is sent. Raises: PeerUnreachable.
        """
        self.queue_data(data, crc)
        await self.drain()

    def queue_data(self, data: Buffer, crc: int) -> None:
        """Queue one piece of a body. The caller must drain the connection."""
        self.stream.writelines(_data_frame(data, crc))

    async def drain_while_moving(self) -> None:
        """Like ``drain``, but time out if the socket stops accepting bytes."""
        if self._is_writing_paused or self._lost is not None:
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
        """The peer's host, or an empty string before the socket is attached."""
        return self.stream.host

    def close(self) -> None:
        """Close the connection after sending the queued data."""
        self.stream.close()

    def abort(self) -> None:
        """Close the connection immediately, discarding the queued data."""
        self.stream.abort()

    def discard_input(self) -> None:
        """Release the frames that were not read. The connection must be closed or aborted."""
        self._partial_hold.release()
        while self._received:
            self._received.popleft()[2].release()
        self._received_bytes = 0


def _data_frame(data: Buffer, crc: int) -> tuple[bytes, Buffer]:
    return FRAME_HEAD.pack(Frame.DATA, CRC.size + len(data)) + CRC.pack(crc), data


def data_of(payload: memoryview) -> tuple[memoryview, int]:
    """Verify a DATA frame, and return its data and checksum. Raises: FrameError."""
    if len(payload) < CRC.size:
        raise FrameError("malformed data")
    (crc,) = CRC.unpack_from(payload)
    data = payload[CRC.size :]
    if crc64nvme(data) != crc:
        raise FrameError("a piece of a body fails its checksum")
    return data, crc


@asynccontextmanager
async def deadline(slowdown: Slowdown, seconds: float) -> AsyncIterator[None]:
    """Like ``Slowdown.disk_timeout``, but raise PeerUnreachable."""
    try:
        async with slowdown.disk_timeout(seconds):
            yield
    except TimeoutError as error:
        raise PeerUnreachable("no answer in time") from error


async def _while_moving[Result](
    wait: Callable[[], Awaitable[Result]], position: Callable[[], int]
) -> Result:
    """Await ``wait`` for as long as ``position`` advances.

    On a slow link, one block can take longer than the idle timeout. Raises: PeerUnreachable.
    """
    mark = position()
    idle_s = 0.0
    while idle_s < PEER_BODY_IDLE_S_MAX:
        with suppress(TimeoutError):
            async with asyncio.timeout(_POLL_S):
                return await wait()
        idle_s += _POLL_S
        if abs(position() - mark) >= _MOVING_BYTES_MIN:
            mark = position()
            idle_s = 0.0
    raise PeerUnreachable("no answer in time")


def _wake(waiter: asyncio.Future[None] | None) -> None:
    if waiter is not None and not waiter.done():
        waiter.set_result(None)
