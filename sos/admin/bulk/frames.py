"""The encrypted frames of a bulk session. The client and the gateway both use this module.

A frame is a u32 length, a kind byte and an AES-256-GCM ciphertext that also authenticates the
kind. Each direction of a session has its own key, and the nonce counts the frames. So a frame that
is altered, repeated, left out or taken from another session fails to decrypt. A stream ends with an
END or an ERROR frame, so a cut is detected too.

The length is big-endian, and a payload has at most 8 MiB. The five header bytes are the associated
data, and the nonce counts the frames of one direction from 0. The key is the HMAC-SHA256 of
``sos-bulk/1 client`` or ``sos-bulk/1 gateway``, after the sender, with the key that seals the
answer to the signed request.

- Kind 1, call: msgpack ``[name, arguments]``. A session carries one call at a time.
- Kind 2, message: A msgpack array.
- Kind 3, bytes: Raw data.
- Kind 4, end: Empty. Ends a request or a response; without it, the stream is incomplete.
- Kind 5, error: ``[status, text]``. Ends a response. After a 503, the call may have been applied in
  part.
- Kind 6, heartbeat: Empty. The node sends one first, and then every 5 seconds during a call.
"""

import asyncio
import enum
import hmac
import struct
from typing import Any, Final

from sos.admin.operations.backups import OPEN_SESSION
from sos.admin.signing import RequestSignature
from sos.base.crypto.cipher import AESGCM, InvalidTag
from sos.base.limits import KIB, MIB
from sos.base.packing import PackingError, unpack

SESSION_PATH: Final = OPEN_SESSION.path
PROTOCOL: Final = "sos-bulk/1"  # the value of the Upgrade header
FRAME_BYTES_MAX: Final = 8 * MIB  # of plaintext
BUFFER_BYTES: Final = MIB  # of each stream's read buffer and write buffer
STALL_S_MAX: Final = 120.0  # for a client to send or take the next frame
HEARTBEAT_INTERVAL_S: Final = 5.0

_HEADER: Final = struct.Struct(">IB")
_TAG_BYTES: Final = 16
_NONCE_BYTES: Final = 12
# Small frames are written and read together, up to about this size. A system call and a wake-up of
# the peer for each frame would cost more than a small object does.
_BURST_BYTES: Final = 64 * KIB
_NOTHING: Final = memoryview(b"")

Message = list[Any]  # a msgpack array
Buffer = bytes | bytearray | memoryview


class Kind(enum.IntEnum):
    """What a frame contains."""

    CALL = 1  # [route, arguments]; starts a call
    MESSAGE = 2
    BYTES = 3
    END = 4  # ends a request or a successful response
    ERROR = 5  # [HTTP status, text]; ends a failed response
    HEARTBEAT = 6  # the gateway has accepted the session, or is still working on a call


class InvalidFrame(ConnectionError):
    """A frame is not authentic or breaks the protocol. The session cannot continue."""


class FrameStream:
    """Sends and receives the frames of one session. One task may send while another receives.

    Every failure, including a timeout, raises ConnectionError.
    """

    def __init__(
        self,
        reader: asyncio.StreamReader,
        writer: asyncio.StreamWriter,
        proof: RequestSignature,
        *,
        is_client: bool,
        timeout_s: float,
    ) -> None:
        """``proof`` signed the request that opened the session."""
        self._reader = reader
        self._writer = writer
        self._timeout_s = timeout_s
        up, down = (
            AESGCM(hmac.digest(proof.response_key, f"{PROTOCOL} {sender}".encode(), "sha256"))
            for sender in ("client", "gateway")
        )
        self._send_cipher, self._receive_cipher = (up, down) if is_client else (down, up)
        self._sent = self._received = 0
        self._unsent: list[bytes] = []
        self._unsent_bytes = 0
        self._unread = _NOTHING
        writer.transport.set_write_buffer_limits(BUFFER_BYTES)

    @property
    def is_open(self) -> bool:
        return not (self._writer.is_closing() or self._reader.at_eof())

    @property
    def has_frame(self) -> bool:
        """Whether the next frame arrived with earlier ones, so that ``receive`` will not read."""
        unread = self._unread
        if len(unread) < _HEADER.size:
            return False
        length: int = _HEADER.unpack_from(unread)[0]
        return len(unread) >= _HEADER.size + length + _TAG_BYTES

    def abort(self) -> None:
        self._writer.transport.abort()

    def write(self, kind: Kind, payload: Buffer = b"") -> None:
        """Queue a frame without waiting for the peer. Does nothing on a closed connection."""
        assert len(payload) <= FRAME_BYTES_MAX, "the payload does not fit in a frame"
        if self._writer.is_closing():
            return
        header = _HEADER.pack(len(payload), kind)
        sealed = self._send_cipher.encrypt(self._sent.to_bytes(_NONCE_BYTES), payload, header)
        self._sent += 1
        if not self._unsent:
            asyncio.get_running_loop().call_soon(self._flush)
        self._unsent += (header, sealed)
        self._unsent_bytes += len(sealed)

    def _flush(self) -> None:
        unsent = self._unsent
        self._unsent = []
        self._unsent_bytes = 0
        if unsent and not self._writer.is_closing():
            self._writer.writelines(unsent)

    async def send(self, kind: Kind, payload: Buffer = b"") -> None:
        """Queue a frame, and wait while the write buffer is full."""
        if self._writer.is_closing():
            raise ConnectionResetError("the connection is closed")
        self.write(kind, payload)
        if self._unsent_bytes < _BURST_BYTES and not self._writer.transport.get_write_buffer_size():
            return
        self._flush()
        try:
            async with asyncio.timeout(self._timeout_s):
                await self._writer.drain()
        except OSError as error:
            raise _lost(error) from error

    async def receive(self) -> tuple[Kind, bytes]:
        """Return the kind and the plaintext of the next frame."""
        try:
            header = await self._read(_HEADER.size)
            length, kind = _HEADER.unpack(header)
            if length > FRAME_BYTES_MAX:
                raise InvalidFrame("a frame is too long")
            sealed = await self._read(length + _TAG_BYTES)
        except InvalidFrame:
            raise
        except (OSError, asyncio.IncompleteReadError) as error:
            raise _lost(error) from error
        nonce = self._received.to_bytes(_NONCE_BYTES)
        self._received += 1
        try:
            return Kind(kind), self._receive_cipher.decrypt(nonce, sealed, header)
        except (InvalidTag, ValueError) as error:
            raise InvalidFrame("a frame was altered in transit") from error

    async def _read(self, size_bytes: int) -> bytes:
        """Read the next bytes. Each piece has its own deadline, because a link may be slow."""
        pieces = []
        while size_bytes > len(self._unread):
            pieces.append(self._unread)
            size_bytes -= len(self._unread)
            self._unread = _NOTHING
            async with asyncio.timeout(self._timeout_s):
                self._unread = memoryview(await self._reader.read(max(size_bytes, _BURST_BYTES)))
            if not self._unread:
                raise asyncio.IncompleteReadError(b"", size_bytes)
        pieces.append(self._unread[:size_bytes])
        self._unread = self._unread[size_bytes:] or _NOTHING  # An empty slice keeps its buffer.
        return b"".join(pieces)


def decode_message(payload: bytes) -> Message:
    """Return the array in a frame. Raises: InvalidFrame."""
    try:
        message = unpack(payload)
    except PackingError as error:
        raise InvalidFrame("a message is not msgpack") from error
    if not isinstance(message, list):
        raise InvalidFrame("a message is not an array")
    return message


def decode_item(kind: Kind, payload: bytes) -> Message | bytes | None:
    """Return the content of a frame within a call, or None for END. Raises: InvalidFrame."""
    if kind is Kind.BYTES:
        return payload
    if kind is Kind.MESSAGE:
        return decode_message(payload)
    if kind is Kind.END:
        return None
    raise InvalidFrame(f"unexpected {kind.name} frame")


def _lost(error: Exception) -> ConnectionError:
    is_timeout = isinstance(error, TimeoutError)
    return ConnectionResetError(f"the connection {'stalled' if is_timeout else 'was closed'}")
