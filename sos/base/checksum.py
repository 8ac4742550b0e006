"""The one door to awscrt's checksums, at memory speed: CRC32, CRC32C and CRC64NVME as plain integers, XXHash as bytes. Pure."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final, Protocol

from awscrt import checksums as _awscrt

Buffer = bytes | bytearray | memoryview


class RunningChecksum(Protocol):
    """The checksum of ``data``; ``previous`` continues a running one."""

    def __call__(self, data: Buffer, previous: int = 0, /) -> int: ...


# Names of the library's own functions, not wrappers: a row of the catalog is checked on each read.
crc32: Final[RunningChecksum] = _awscrt.crc32
crc32c: Final[RunningChecksum] = _awscrt.crc32c
crc64nvme: Final[RunningChecksum] = _awscrt.crc64nvme


class CombinedChecksum(Protocol):
    """The checksum of two neighbouring pieces, from that of each and the length of the second; reads no data."""

    def __call__(self, first: int, second: int, second_bytes: int, /) -> int: ...


combine_crc32: Final[CombinedChecksum] = _awscrt.combine_crc32
combine_crc32c: Final[CombinedChecksum] = _awscrt.combine_crc32c
combine_crc64nvme: Final[CombinedChecksum] = _awscrt.combine_crc64nvme


# Digests are big-endian, as S3 sends them.
xxhash64: Final[Callable[[bytes], bytes]] = _awscrt.XXHash.compute_xxhash64
xxhash3: Final[Callable[[bytes], bytes]] = _awscrt.XXHash.compute_xxhash3_64
xxhash128: Final[Callable[[bytes], bytes]] = _awscrt.XXHash.compute_xxhash3_128


class RunningXxHash:
    """One of them with the interface of ``hashlib``."""

    __slots__ = ("_running",)
    _NEW: Final[dict[Callable[[bytes], bytes], Callable[[], Any]]] = {
        xxhash64: _awscrt.XXHash.new_xxhash64,
        xxhash3: _awscrt.XXHash.new_xxhash3_64,
        xxhash128: _awscrt.XXHash.new_xxhash3_128,
    }

    def __init__(self, function: Callable[[bytes], bytes]) -> None:
        self._running = self._NEW[function]()

    def update(self, data: Buffer, /) -> None:
        self._running.update(data if type(data) is bytes else bytes(data))  # it takes no views

    def digest(self) -> bytes:
        return bytes(self._running.finalize())
