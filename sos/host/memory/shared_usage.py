"""Adds up the memory that the gateways of a machine have reserved.

Each gateway locks as many bytes of a shared in-memory file as it has reserved, in a region of its
own. The kernel releases the lock of a killed gateway, and a hung gateway blocks no call.
"""

import os
import sys
from typing import Final

from sos.host.gateway_locks import FLOCK, lock_range

if sys.platform == "linux":
    import fcntl

_REGION_BYTES: Final = 1 << 40
_START: Final = 1 << 60  # Beyond the offsets of ``GatewayLocks``, which may use the same file.
_STOP: Final = 2 * _START


class SharedUsage:
    """One gateway's entry in the file ``memory``, which ``gateway_count`` gateways share."""

    def __init__(self, memory: int, gateway_count: int) -> None:
        self.gateway_count: Final = gateway_count
        # Locks belong to an open file description, and all gateways inherited the same one.
        self._descriptor: int | None = os.open(f"/proc/self/fd/{memory}", os.O_RDWR)
        self._start = _START
        while not self._lock(self._start, 1, is_locked=True):  # The first byte claims the region.
            self._start += _REGION_BYTES

    def close(self) -> None:
        """Remove the entry, as the exit of this process would."""
        if self._descriptor is not None:
            os.close(self._descriptor)
            self._descriptor = None

    def publish(self, used_bytes: int) -> None:
        length = 1 + used_bytes
        self._lock(self._start, length, is_locked=True)
        self._lock(self._start + length, _REGION_BYTES - length, is_locked=False)

    def others_bytes(self) -> int:
        """Return the sum of what the other gateways have published."""
        return self._sum(_START, _STOP)

    def _sum(self, start: int, stop: int) -> int:
        """Return the number of locked bytes in a range.

        The kernel reports only one of the range's locks, so this searches both sides of that lock.
        """
        if sys.platform == "linux" and self._descriptor is not None and start < stop:
            query = FLOCK.pack(fcntl.F_WRLCK, os.SEEK_SET, start, stop - start, 0)
            reply = fcntl.fcntl(self._descriptor, fcntl.F_OFD_GETLK, query)
            kind, _, found, length, _ = FLOCK.unpack(reply)
            if kind != fcntl.F_UNLCK:
                around = self._sum(start, found) + self._sum(found + _REGION_BYTES, stop)
                return int(length) - 1 + around
        return 0

    def _lock(self, start: int, length: int, *, is_locked: bool) -> bool:
        return lock_range(self._descriptor, start, length, is_locked=is_locked)
