"""Named locks that all gateways of a node share.

They are byte-range locks on an in-memory file that the supervisor creates. They need no disk space,
and the kernel releases them when their process exits.
"""

import asyncio
import hashlib
import os
import struct
import sys
from collections.abc import AsyncGenerator, Collection
from contextlib import asynccontextmanager
from typing import Final

if sys.platform == "linux":
    import fcntl

_POLL_S: Final = 0.02
# The struct flock of fcntl(2): type, whence, start, length, pid.
FLOCK: Final = struct.Struct("hhqqi4x")


class GatewayLocks:
    """One gateway's handle on the locks. Without ``memory``, it locks within the process only."""

    def __init__(self, memory: int | None = None) -> None:
        # For each key that a task of this process holds, the event that is set when it unlocks.
        self._unlocked: dict[bytes, asyncio.Event] = {}
        self._descriptor: int | None = None
        if memory is not None:
            # Reopen the file. Locks belong to an open file description, and all gateways inherited
            # the same one.
            self._descriptor = os.open(f"/proc/self/fd/{memory}", os.O_RDWR)

    def close(self) -> None:
        """Release this gateway's locks, as the exit of its process would."""
        if self._descriptor is not None:
            os.close(self._descriptor)
            self._descriptor = None

    @asynccontextmanager
    async def lock(self, keys: Collection[bytes]) -> AsyncGenerator[None]:
        """Lock ``keys`` against all tasks and gateways of this node.

        All keys are acquired together, which rules out deadlock.
        """
        while True:
            if others := [self._unlocked[key] for key in keys if key in self._unlocked]:
                await others[0].wait()
            elif self._lock(keys, is_locked=True):
                break
            else:
                self._lock(keys, is_locked=False)
                await asyncio.sleep(_POLL_S)
        unlocked = asyncio.Event()
        taken = dict.fromkeys(keys, unlocked)
        self._unlocked |= taken
        try:
            yield
        finally:
            self._lock(taken, is_locked=False)
            for key in taken:
                del self._unlocked[key]
            unlocked.set()

    def _lock(self, keys: Collection[bytes], *, is_locked: bool) -> bool:
        """Lock or unlock one byte per key. Return False if another gateway holds one of them.

        The keys before that one then stay locked, and the caller must unlock them.
        """
        for key in keys:
            offset = int.from_bytes(hashlib.blake2b(key, digest_size=7).digest())
            if not lock_range(self._descriptor, offset, 1, is_locked=is_locked):
                return False
        return True


def lock_range(descriptor: int | None, start: int, length: int, *, is_locked: bool) -> bool:
    """Lock or unlock bytes of the file, if any. Return False if another gateway holds some."""
    if sys.platform == "linux" and descriptor is not None:
        kind = fcntl.F_WRLCK if is_locked else fcntl.F_UNLCK
        request = FLOCK.pack(kind, os.SEEK_SET, start, length, 0)
        try:
            fcntl.fcntl(descriptor, fcntl.F_OFD_SETLK, request)
        except BlockingIOError:
            return False
    return True
