"""The frames of an open connection, authenticated with the session key. Pure.

    u32 length of the rest | u64 counter | u8 channel | payload | 16-byte MAC of the frame

The counter starts at 0 and increases by one, so a frame that is replayed, lost, reordered or taken
from another connection closes the connection. The length is checked against the limit before any
allocation. The negotiated protocol version selects the MAC.
"""

from __future__ import annotations

import hashlib
import hmac
import struct
from collections.abc import Callable
from typing import Final

from sos.base.cipher import ChaCha20Poly1305
from sos.base.limits import FRAME_BYTES_MAX, KIB, MIB

CHANNEL_PING: Final = 0
CHANNEL_RAFT: Final = 1
CHANNEL_FORMATION: Final = 2

_HEADER: Final = struct.Struct(">IQB")
_LENGTH: Final = struct.Struct(">I")
_NUMBERS: Final = struct.Struct(">QB")
_MAC_BYTES: Final = 16
# The bytes that the length field counts in addition to the payload.
_OVERHEAD_BYTES: Final = _NUMBERS.size + _MAC_BYTES
PAYLOAD_BYTES_MAX: Final = FRAME_BYTES_MAX - _OVERHEAD_BYTES
_NONCE_BYTES: Final = 12
_LARGE_BYTES: Final = 16 * KIB
# Above this size, copying the payload costs more than writing it as a separate buffer.
_JOIN_BYTES: Final = 64 * KIB

_READ_BYTES: Final = 128 * KIB
_KEEP_BYTES: Final = 2 * MIB
_TAIL_BYTES: Final = 32 * KIB  # A read into less space than this is not worth a system call.


class FrameError(ValueError):
    """The received bytes are not the next valid frame. The connection must be closed."""


# Computes the MAC from a frame's header and payload.
_Mac = Callable[[bytes, bytes | memoryview], bytes]


def _mac_of_version(key: bytes, version: int) -> _Mac:
    return _hashed_mac(key) if version == 1 else _polynomial_mac(key)


def _polynomial_mac(key: bytes) -> _Mac:
    """Return the ChaCha20-Poly1305 MAC, with the payload as associated data (RFC 8439 2.8).

    The nonce is the end of the header, whose counter never repeats under one key. The tag covers
    the payload length.

    A VM that is cloned or restored with its memory does repeat nonces. With Poly1305 that allows
    forging only the affected frames, whereas AES-GCM would expose the MAC key of all frames.
    """
    encrypt = ChaCha20Poly1305(key).encrypt
    return lambda header, payload: encrypt(header[-_NONCE_BYTES:], b"", payload)


def _hashed_mac(key: bytes) -> _Mac:
    """Return the MAC of version 1: keyed BLAKE2b for small frames and HMAC-SHA-256 for large
    ones.
    """
    small = hashlib.blake2b(key=key, digest_size=_MAC_BYTES)
    large = hmac.new(key, digestmod="sha256")

    def mac(header: bytes, payload: bytes | memoryview) -> bytes:
        state = small.copy() if len(header) + len(payload) < _LARGE_BYTES else large.copy()
        state.update(header)
        state.update(payload)
        return state.digest()[:_MAC_BYTES]

    return mac


class FrameWriter:
    """Encodes payloads as consecutive authenticated frames."""

    __slots__ = ("_counter", "_mac")

    def __init__(self, key: bytes, version: int) -> None:
        self._mac = _mac_of_version(key, version)
        self._counter = 0

    def seal_into(self, parts: list[bytes], channel: int, payload: bytes) -> int:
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


class FrameReader:
    """Splits received bytes into verified frames, copying each byte a bounded number of times.

    The caller reads into ``space()``, reports the count to ``filled``, and calls ``take`` until it
    returns None. ``channel`` is the channel of the last payload.
    """

    __slots__ = ("_buffer", "_counter", "_end", "_mac", "_start", "_view", "channel")

    def __init__(self, key: bytes, version: int) -> None:
        self._mac = _mac_of_version(key, version)
        self._counter = 0
        self._start = 0
        self._end = 0
        self.channel = 0
        self._allocate(_READ_BYTES)

    def space(self) -> memoryview:
        """Return a non-empty view to read into."""
        start, end = self._start, self._end
        if start == end:
            self._start = self._end = 0
        elif start and len(self._buffer) - end < _TAIL_BYTES:
            # Less than one frame remains, so each frame is moved at most once and the work stays
            # linear.
            self._view[: end - start] = self._view[start:end]
            self._start, self._end = 0, end - start
        return self._view[self._end :]

    def filled(self, count: int) -> None:
        """Record that ``count`` bytes were read into the view from ``space``."""
        self._end += count

    def take(self) -> bytes | None:
        """Return the payload of the next complete frame, or None.

        Raises: FrameError if the length, MAC or counter is invalid.
        """
        start = self._start
        have = self._end - start
        if have < _LENGTH.size:
            return None
        (length,) = _LENGTH.unpack_from(self._buffer, start)
        if not _OVERHEAD_BYTES <= length <= FRAME_BYTES_MAX:
            raise FrameError(f"invalid frame length: a frame of {length} bytes")
        whole = _LENGTH.size + length
        if have < whole:
            if whole > len(self._buffer):
                self._grow(whole)
            return None
        view = self._view
        mac_at = start + whole - _MAC_BYTES
        payload_at = start + _HEADER.size
        payload = view[payload_at:mac_at]
        expected = self._mac(bytes(view[start:payload_at]), payload)
        if not hmac.compare_digest(expected, view[mac_at : mac_at + _MAC_BYTES]):
            raise FrameError("a frame with a wrong MAC")
        counter, self.channel = _NUMBERS.unpack_from(self._buffer, start + _LENGTH.size)
        if counter != self._counter:
            raise FrameError(f"frame {counter} instead of {self._counter}")
        self._counter = counter + 1
        self._start = start + whole
        return bytes(payload)

    def shrink(self) -> None:
        """Release the space that a large frame needed. Called periodically, not per frame."""
        if len(self._buffer) > _READ_BYTES and self._end - self._start < _READ_BYTES:
            self._resize(_READ_BYTES)

    def _grow(self, whole: int) -> None:
        # Leave space for the start of the next frame, because large frames come in series.
        self._resize(max(whole, min(2 * whole, _KEEP_BYTES)))

    def _resize(self, capacity: int) -> None:
        rest = self._view[self._start : self._end]
        self._allocate(capacity)
        self._view[: len(rest)] = rest
        self._start, self._end = 0, len(rest)

    def _allocate(self, capacity: int) -> None:
        self._buffer = bytearray(capacity)
        self._view = memoryview(self._buffer)
