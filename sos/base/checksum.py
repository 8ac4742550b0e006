"""Wraps awscrt's checksums. CRCs are integers, and XXHash digests are bytes. Pure."""

from collections.abc import Callable
from typing import Any, Final, Protocol

from awscrt import checksums as _awscrt

Buffer = bytes | bytearray | memoryview


class Hasher(Protocol):
    """The part of the ``hashlib`` interface that all checksum algorithms implement."""

    def update(self, data: Buffer, /) -> None: ...

    def digest(self) -> bytes: ...


class RunningChecksum(Protocol):
    """Computes the checksum of ``data``. Pass ``previous`` to continue a running checksum."""

    def __call__(self, data: Buffer, previous: int = 0, /) -> int: ...


# These are aliases rather than wrappers, because every catalog read verifies a row checksum.
crc32: Final[RunningChecksum] = _awscrt.crc32
crc32c: Final[RunningChecksum] = _awscrt.crc32c
crc64nvme: Final[RunningChecksum] = _awscrt.crc64nvme


class CombinedChecksum(Protocol):
    """Combines the checksums of two adjacent pieces of data, given the length of the second."""

    def __call__(self, first: int, second: int, second_bytes: int, /) -> int: ...


combine_crc32: Final[CombinedChecksum] = _awscrt.combine_crc32
combine_crc32c: Final[CombinedChecksum] = _awscrt.combine_crc32c
combine_crc64nvme: Final[CombinedChecksum] = _awscrt.combine_crc64nvme


# Digests are big-endian, as S3 sends them.
xxhash64: Final[Callable[[bytes], bytes]] = _awscrt.XXHash.compute_xxhash64
xxhash3: Final[Callable[[bytes], bytes]] = _awscrt.XXHash.compute_xxhash3_64
xxhash128: Final[Callable[[bytes], bytes]] = _awscrt.XXHash.compute_xxhash3_128


class RunningXxHash:
    """An incremental XXHash with the interface of ``hashlib``."""

    __slots__ = ("_running",)
    _NEW: Final[dict[Callable[[bytes], bytes], Callable[[], Any]]] = {
        xxhash64: _awscrt.XXHash.new_xxhash64,
        xxhash3: _awscrt.XXHash.new_xxhash3_64,
        xxhash128: _awscrt.XXHash.new_xxhash3_128,
    }

    def __init__(self, function: Callable[[bytes], bytes]) -> None:
        self._running = self._NEW[function]()

    def update(self, data: Buffer, /) -> None:
        # Awscrt accepts only bytes here.
        self._running.update(data if type(data) is bytes else bytes(data))

    def digest(self) -> bytes:
        return bytes(self._running.finalize())
