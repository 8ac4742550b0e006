"""What the gateways of one node share: turns, and a few numbers (docs/decisions/0099).

Both lie in a file in memory that the supervisor makes: it needs no room on a disk, and a turn ends with its process.
"""

from __future__ import annotations

import asyncio
import fcntl
import hashlib
import os
import struct
from collections.abc import AsyncGenerator, Collection
from contextlib import asynccontextmanager
from typing import Final

from sos.host.memory_file import new_memory_file

_POLL_S: Final = 0.02
_FLOCK: Final = struct.Struct("hhqqi4x")  # fcntl(2): type, whence, start, length, pid


def new_memory(gateways: int) -> int:
    """A descriptor for ``Siblings`` of each of so many gateways. Raises: OSError."""
    return new_memory_file("sos-siblings")


class Siblings:
    """Of gateway ``number``. Without ``memory`` it is the only one."""

    def __init__(self, memory: int | None = None) -> None:
        self._ends: dict[bytes, asyncio.Event] = {}
        self._descriptor: int | None = None
        if memory is not None:
            # Opened anew: locks belong to an open file, and all have inherited the same.
            self._descriptor = os.open(f"/proc/self/fd/{memory}", os.O_RDWR | os.O_CLOEXEC)

    def close(self) -> None:
        """As the end of its process would."""
        if self._descriptor is not None:
            os.close(self._descriptor)
            self._descriptor = None

    @asynccontextmanager
    async def alone(self, keys: Collection[bytes]) -> AsyncGenerator[None, None]:
        """Waits until nobody in this node has any of ``keys``; all are taken at once, so no two wait for each other."""
        while True:
            if others := [self._ends[key] for key in keys if key in self._ends]:
                await others[0].wait()
            elif self._lock(keys, fcntl.F_WRLCK):
                break
            else:
                self._lock(keys, fcntl.F_UNLCK)
                await asyncio.sleep(_POLL_S)
        ended = asyncio.Event()
        taken = dict.fromkeys(keys, ended)
        self._ends |= taken
        try:
            yield
        finally:
            self._lock(taken, fcntl.F_UNLCK)
            for key in taken:
                del self._ends[key]
            ended.set()

    def _lock(self, keys: Collection[bytes], kind: int) -> bool:
        """A byte for each key, far behind the end of the file. False: a sibling has one of them."""
        if self._descriptor is None:
            return True
        for key in keys:
            offset = int.from_bytes(hashlib.blake2b(key, digest_size=7).digest())
            try:
                fcntl.fcntl(
                    self._descriptor,
                    fcntl.F_OFD_SETLK,
                    _FLOCK.pack(kind, os.SEEK_SET, offset, 1, 0),
                )
            except BlockingIOError:
                return False
        return True
