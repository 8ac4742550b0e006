"""Frames of an open connection: length, counter, channel, payload, MAC under the session key. Pure.

    u32 length of what follows | u64 counter | u8 channel | payload | 16 bytes MAC over all of it

The counter starts at 0 and rises by one: a frame that is replayed, lost, swapped or comes from another
connection ends the connection. The length is checked against the cap before anything is allocated.
Which MAC it is depends on the ``version`` of the node protocol that the handshake agreed on.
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
_OVERHEAD_BYTES: Final = _NUMBERS.size + _MAC_BYTES  # of what the length counts
PAYLOAD_BYTES_MAX: Final = FRAME_BYTES_MAX - _OVERHEAD_BYTES
_NONCE_BYTES: Final = 12
_LARGE_BYTES: Final = 16 * KIB
_JOIN_BYTES: Final = 64 * KIB  # beyond this a copy costs more than one more buffer in the write

_READ_BYTES: Final = 128 * KIB
_KEEP_BYTES: Final = 2 * MIB
_TAIL_BYTES: Final = 32 * KIB  # less room than this is not worth a system call


class FrameError(ValueError):
    """What arrived is not the next frame of this connection: close it, trust nothing that follows."""


_Mac = Callable[[bytes, bytes | memoryview], bytes]  # of a frame's header and payload


def _mac_of_version(key: bytes, version: int) -> _Mac:
    return _hashed_mac(key) if version == 1 else _polynomial_mac(key)


def _polynomial_mac(key: bytes) -> _Mac:
    """The tag of ChaCha20-Poly1305 with the payload as additional data (RFC 8439 2.8; docs/decisions/0103).

    The nonce is the end of the header: its counter never repeats under one key. The tag covers the length by itself.
    """
    encrypt = ChaCha20Poly1305(key).encrypt
    return lambda header, payload: encrypt(header[-_NONCE_BYTES:], b"", payload)


def _hashed_mac(key: bytes) -> _Mac:
    """Of version 1: keyed BLAKE2b for small frames, HMAC-SHA-256 for large ones."""
    small = hashlib.blake2b(key=key, digest_size=_MAC_BYTES)
    large = hmac.new(key, digestmod="sha256")

    def mac(header: bytes, payload: bytes | memoryview) -> bytes:
        state = small.copy() if len(header) + len(payload) < _LARGE_BYTES else large.copy()
        state.update(header)
        state.update(payload)
        return state.digest()[:_MAC_BYTES]

    return mac


class FrameWriter:
    """Seals payloads, in order."""

    __slots__ = ("_counter", "_mac")

    def __init__(self, key: bytes, version: int) -> None:
        self._mac = _mac_of_version(key, version)
        self._counter = 0

    def seal_into(self, parts: list[bytes], channel: int, payload: bytes) -> int:
        """Append the pieces of one frame to ``parts``; returns how many bytes they hold."""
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
    """Received bytes, cut into verified frames without copying them more than a constant number of times.

    ``space()`` is where the next bytes go, ``filled(n)`` says how many came, ``take()`` gives payloads until
    there is no whole one; ``channel`` is that of the last payload.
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
        """A writable view, never empty."""
        start, end = self._start, self._end
        if start == end:
            self._start = self._end = 0
        elif start and len(self._buffer) - end < _TAIL_BYTES:
            # ``take`` left less than one frame: at most one move per frame, so the work stays linear.
            self._view[: end - start] = self._view[start:end]
            self._start, self._end = 0, end - start
        return self._view[self._end :]

    def filled(self, count: int) -> None:
        """``count`` more bytes are in the view that ``space`` gave."""
        self._end += count

    def take(self) -> bytes | None:
        """The next whole frame's payload, or None.

        Raises: FrameError if the length is beyond the cap, the MAC wrong or the counter not the next.
        """
        start = self._start
        have = self._end - start
        if have < _LENGTH.size:
            return None
        (length,) = _LENGTH.unpack_from(self._buffer, start)
        if not _OVERHEAD_BYTES <= length <= FRAME_BYTES_MAX:
            raise FrameError(f"a frame of {length} bytes")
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
        """Give back what one large frame needed; called now and then, not per frame."""
        if len(self._buffer) > _READ_BYTES and self._end - self._start < _READ_BYTES:
            self._resize(_READ_BYTES)

    def _grow(self, whole: int) -> None:
        # Room for the next frame's beginning too: large frames come in rows.
        self._resize(max(whole, min(2 * whole, _KEEP_BYTES)))

    def _resize(self, capacity: int) -> None:
        rest = self._view[self._start : self._end]
        self._allocate(capacity)
        self._view[: len(rest)] = rest
        self._start, self._end = 0, len(rest)

    def _allocate(self, capacity: int) -> None:
        self._buffer = bytearray(capacity)
        self._view = memoryview(self._buffer)
