"""The node port's plain frames, which are authenticated but not encrypted. Pure.

    u32 length of the rest | u64 counter | u8 channel | payload | 16-byte MAC of the frame

The counter starts at 0 and increases by one, so a frame that is replayed, lost, reordered or taken
from another connection closes the connection. The length is checked against the limit before any
allocation.
"""

import hmac
import struct
from collections.abc import Callable
from typing import Final

from sos.base.crypto.cipher import ChaCha20Poly1305
from sos.base.limits import FRAME_BYTES_MAX, KIB
from sos.peer.frames import FrameError, FrameReader

_HEADER: Final = struct.Struct(">IQB")
_LENGTH: Final = struct.Struct(">I")
_NUMBERS: Final = struct.Struct(">QB")
_MAC_BYTES: Final = 16
# The bytes that the length field counts in addition to the payload.
_OVERHEAD_BYTES: Final = _NUMBERS.size + _MAC_BYTES
PAYLOAD_BYTES_MAX: Final = FRAME_BYTES_MAX - _OVERHEAD_BYTES
_NONCE_BYTES: Final = 12
# Above this size, copying the payload costs more than writing it as a separate buffer.
_JOIN_BYTES: Final = 64 * KIB

# Computes the MAC from a frame's header and payload.
_Mac = Callable[[bytes, bytes | memoryview], bytes]


def _polynomial_mac(key: bytes) -> _Mac:
    """Return the ChaCha20-Poly1305 MAC, with the payload as associated data (RFC 8439 2.8).

    The nonce is the end of the header, whose counter never repeats under one key. The tag covers
    the payload length.

    A VM that is cloned or restored with its memory does repeat nonces. With Poly1305 that allows
    forging only the affected frames, whereas AES-GCM would expose the MAC key of all frames.
    """
    encrypt = ChaCha20Poly1305(key).encrypt
    return lambda header, payload: encrypt(header[-_NONCE_BYTES:], b"", payload)


class SealedFrameWriter:
    """Encodes payloads as consecutive authenticated frames."""

    __slots__ = ("_counter", "_mac")

    def __init__(self, key: bytes) -> None:
        self._mac = _polynomial_mac(key)
        self._counter = 0

    def append(self, parts: list[bytes], channel: int, payload: bytes) -> int:
        """Append the buffers of one frame to ``parts``, and return their total size."""
        size = len(payload)
        assert size <= PAYLOAD_BYTES_MAX
        header = _HEADER.pack(size + _OVERHEAD_BYTES, self._counter, channel)
        self._counter += 1
        if size <= _JOIN_BYTES:
            parts.append(header + payload)
        else:
            parts += header, payload
        parts.append(self._mac(header, payload))
        return _HEADER.size + size + _MAC_BYTES


class SealedFrameReader(FrameReader):
    """Splits received bytes into frames, and verifies the MAC and the counter of each."""

    head_bytes = _LENGTH.size

    def __init__(self, key: bytes, *, buffer_bytes: int = 128 * KIB) -> None:
        super().__init__(_check_length, buffer_bytes=buffer_bytes)
        self._mac = _polynomial_mac(key)
        self._counter = 0

    def read_head(self, buffer: memoryview, offset: int) -> tuple[int, int]:
        """Return type 0 and the length of the rest. ``take`` sets ``kind`` after the MAC check."""
        return 0, _LENGTH.unpack_from(buffer, offset)[0]

    def take(self) -> bytes | memoryview | None:
        frame = super().take()
        if frame is None:
            return None
        header = _LENGTH.pack(len(frame)) + frame[: _NUMBERS.size]
        payload = frame[_NUMBERS.size : -_MAC_BYTES]
        if not hmac.compare_digest(self._mac(header, payload), frame[-_MAC_BYTES:]):
            raise FrameError("a frame with a wrong MAC")
        counter, self.kind = _NUMBERS.unpack_from(frame)
        if counter != self._counter:
            raise FrameError(f"frame {counter} instead of {self._counter}")
        self._counter = counter + 1
        return payload


def _check_length(kind: int, length: int) -> None:
    if not _OVERHEAD_BYTES <= length <= FRAME_BYTES_MAX:
        raise FrameError(f"invalid frame length: a frame of {length} bytes")
