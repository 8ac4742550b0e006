"""The framing of both ports: ``type (1) | length (4) | payload``. Pure.

TLS protects the bytes, so a frame has no MAC and no counter.
"""

import struct
from collections.abc import Callable
from typing import Final

FRAME_HEAD: Final = struct.Struct(">BI")


class FrameError(ValueError):
    """The received bytes are not the next valid frame. The connection must be closed."""


def encode_frame(kind: int, payload: bytes) -> bytes:
    """Return the bytes of one frame."""
    return FRAME_HEAD.pack(kind, len(payload)) + payload


def _allocate(length: int) -> memoryview:
    return memoryview(bytearray(length))


class FrameReader:
    """Splits received bytes into frames.

    The caller reads into ``space()``, reports the count to ``filled``, and calls ``take`` until it
    returns None. ``kind`` is the type of the last payload.
    """

    head_bytes = FRAME_HEAD.size

    def __init__(
        self,
        check_head: Callable[[int, int], None],
        *,
        buffer_bytes: int,
        allocate: Callable[[int], memoryview] = _allocate,
    ) -> None:
        """``check_head(kind, length)`` rejects a frame by raising, before anything is allocated.

        A frame that is longer than the buffer is received into ``allocate(length)``, and is
        returned without a copy.
        """
        self.kind = 0
        self.partial_bytes = 0  # How much of a long frame's payload has arrived.
        self._check_head = check_head
        self._allocate = allocate
        self._buffer = _allocate(buffer_bytes)
        self._start = 0
        self._end = 0
        self._long: memoryview | None = None

    def space(self) -> memoryview:
        """Return a non-empty view to read into."""
        if self._long is not None:
            return self._long[self.partial_bytes :]
        start = self._start
        end = self._end
        if start:
            # Less than one frame remains, so each byte is moved at most once.
            self._buffer[: end - start] = self._buffer[start:end]
            self._start = 0
            self._end = end - start
        return self._buffer[self._end :]

    def filled(self, count: int) -> None:
        """Record that ``count`` bytes were read into the view from ``space``."""
        if self._long is None:
            self._end += count
        else:
            self.partial_bytes += count

    def take(self) -> bytes | memoryview | None:
        """Return the payload of the next complete frame, or None. The caller owns the payload.

        Raises: whatever ``check_head`` raises.
        """
        if self._long is not None:
            if self.partial_bytes < len(self._long):
                return None
            payload = self._long
            self._long = None
            self.partial_bytes = 0
            return payload
        start = self._start + self.head_bytes
        have = self._end - start
        if have < 0:
            return None
        self.kind, length = self.read_head(self._buffer, self._start)
        self._check_head(self.kind, length)
        if have >= length:
            self._start = start + length
            return bytes(self._buffer[start : self._start])
        if self.head_bytes + length > len(self._buffer):
            self._long = self._allocate(length)
            self._long[:have] = self._buffer[start : self._end]
            self.partial_bytes = have
            self._start = self._end = 0
        return None

    def read_head(self, buffer: memoryview, offset: int) -> tuple[int, int]:
        """Return the type and the payload length of the frame at ``offset``."""
        kind, length = FRAME_HEAD.unpack_from(buffer, offset)
        return kind, length

    def resize(self, buffer_bytes: int) -> None:
        """Enlarge the buffer, which stays small until the peer has been accepted."""
        rest = self._buffer[self._start : self._end]
        self._buffer = _allocate(buffer_bytes)
        self._buffer[: len(rest)] = rest
        self._start = 0
        self._end = len(rest)
