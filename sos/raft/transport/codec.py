"""How the node port turns handshake messages and frames into bytes, with and without TLS.

After the handshake, a frame has the type 0 (ping), 1 (Raft) or 2 (formation).
"""

from typing import Final, Protocol

from sos.base.limits import FRAME_BYTES_MAX
from sos.peer import handshake
from sos.peer.frames import FRAME_HEAD, FrameError, FrameReader, encode_frame
from sos.peer.handshake import MESSAGE_BYTES_MAX, Message, Port
from sos.peer.refusals import HandshakeFailed, RefusalCode
from sos.peer.stream import PeerStream

# The frame types of an open connection.
CHANNEL_PING: Final = 0
CHANNEL_RAFT: Final = 1
CHANNEL_FORMATION: Final = 2


class FrameWriter(Protocol):
    """Encodes the frames of an open connection."""

    def append(self, parts: list[bytes], channel: int, payload: bytes) -> int:
        """Append the buffers of one frame to ``parts``, and return their total size."""
        ...


class NodeCodec(Protocol):
    """Reads and writes the handshake of one connection. Bytes arrive as in ``FrameReader``."""

    is_ready: bool  # Whether the claims may be exchanged.

    @property
    def version(self) -> int:
        """The version of the node protocol."""
        ...

    def space(self) -> memoryview: ...

    def filled(self, count: int) -> None: ...

    def take(self) -> Message | None:
        """Return the next complete message. Raises: HandshakeFailed."""
        ...

    def send(self, message: Message) -> None: ...

    def open(self, buffer_bytes: int) -> tuple[FrameReader, FrameWriter]:
        """End the handshake. The reader holds any bytes that arrived behind the last message."""
        ...


class TlsCodec:
    """The ``NodeCodec`` and ``FrameWriter`` of a connection that TLS has authenticated."""

    is_ready = True
    version = handshake.VERSION

    def __init__(self, stream: PeerStream) -> None:
        self._stream = stream
        self._length_max = MESSAGE_BYTES_MAX
        self._reader = FrameReader(self._check_length, buffer_bytes=MESSAGE_BYTES_MAX)

    def space(self) -> memoryview:
        return self._reader.space()

    def filled(self, count: int) -> None:
        self._reader.filled(count)

    def take(self) -> Message | None:
        try:
            payload = self._reader.take()
        except FrameError as error:
            raise HandshakeFailed(RefusalCode.NOT_A_NODE) from error
        return None if payload is None else handshake.decode(Port.NODE, self._reader.kind, payload)

    def send(self, message: Message) -> None:
        self._stream.write(encode_frame(*handshake.encode(Port.NODE, message)))

    def open(self, buffer_bytes: int) -> tuple[FrameReader, FrameWriter]:
        self._length_max = FRAME_BYTES_MAX
        self._reader.resize(buffer_bytes)
        return self._reader, self

    def append(self, parts: list[bytes], channel: int, payload: bytes) -> int:
        parts += FRAME_HEAD.pack(channel, len(payload)), payload
        return FRAME_HEAD.size + len(payload)

    def _check_length(self, kind: int, length: int) -> None:
        if length > self._length_max:
            raise FrameError(f"invalid frame length: a frame of {length} bytes")
