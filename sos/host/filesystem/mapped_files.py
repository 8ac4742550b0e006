"""Linux calls for a file that a library maps: a lock that shows a live writer, and an overlay."""

import ctypes
import errno
import mmap
import os
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Final

from sos.host.filesystem import lookup

if sys.platform == "linux":
    import fcntl

_MAP_FIXED: Final = 0x10
_MAPS: Final = Path("/proc/self/maps")


def can_overlay() -> bool:
    """Return whether this system supports the calls of this module."""
    return sys.platform == "linux" and lookup.exists(_MAPS)


def hold_writer_lock(descriptor: int) -> None:
    """Lock the file until ``descriptor`` is closed. Raises: OSError."""
    if sys.platform == "linux":
        fcntl.flock(descriptor, fcntl.LOCK_EX)


def is_writer_locked(descriptor: int) -> bool:
    """Return whether another descriptor holds the lock, in any process. Raises: OSError."""
    if sys.platform == "linux":
        try:
            fcntl.flock(descriptor, fcntl.LOCK_SH | fcntl.LOCK_NB)
        except BlockingIOError:
            return True
        fcntl.flock(descriptor, fcntl.LOCK_UN)
    return False


@contextmanager
def overlaying(content: bytes) -> Iterator[None]:
    """Show ``content`` at the start of the one read-only shared map that the block creates.

    The file does not change, and unmapping it also frees the overlay. Raises: OSError.
    """
    before = _read_only_maps()
    yield
    created = _read_only_maps() - before
    if len(created) != 1:
        raise OSError(errno.ENOTSUP, f"expected one new map in {_MAPS}, found {len(created)}")
    if sys.platform == "linux":
        address = created.pop()
        size_bytes = -(-len(content) // mmap.PAGESIZE) * mmap.PAGESIZE
        map_memory = ctypes.CDLL(None, use_errno=True).mmap
        map_memory.restype = ctypes.c_void_p
        map_memory.argtypes = (ctypes.c_void_p, ctypes.c_size_t, *[ctypes.c_int] * 3, ctypes.c_long)
        rest = ctypes.string_at(address + len(content), size_bytes - len(content))
        access = mmap.PROT_READ | mmap.PROT_WRITE
        flags = mmap.MAP_PRIVATE | mmap.MAP_ANONYMOUS | _MAP_FIXED
        if map_memory(address, size_bytes, access, flags, -1, 0) != address:
            raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))
        ctypes.memmove(address, content + rest, size_bytes)


def _read_only_maps() -> set[int]:
    rows = (line.split() for line in _MAPS.read_bytes().splitlines())
    return {int(row[0].partition(b"-")[0], 16) for row in rows if row[1] == b"r--s"}
