"""Reads from the page cache with preadv2(2) and ``RWF_NOWAIT``, which never waits for a disk.

This calls libc, because Python builds for old Linux versions, such as conda's, lack the flag.
"""

import ctypes
import mmap
import struct
import sys
from collections.abc import Callable
from typing import Final

_RWF_NOWAIT: Final = 8
_CACHESTAT: Final = 451
_PageCounts: Final = ctypes.c_uint64 * 5  # struct cachestat, which starts with the cached pages
_IOVEC: Final = struct.Struct("PN")
_BufferStart: Final = ctypes.c_char * 0
_preadv2: Callable[..., int] | None = None
_syscall: Callable[..., int] | None = None
if sys.platform == "linux":
    _syscall = ctypes.PyDLL(None).syscall  # cachestat(2) never waits, so it keeps the GIL.
    _preadv2 = getattr(ctypes.CDLL(None), "preadv2", None)  # musl lacks it before 1.2.5.


def has_nowait_reads() -> bool:
    return _preadv2 is not None


def lacks_pages(fd: int, count: int, offset: int) -> bool:
    """Return whether the page cache lacks part of a range. Before Linux 6.5, return False."""
    counts = _PageCounts()
    span = struct.pack("2Q", offset, count)
    if _syscall is None or _syscall(_CACHESTAT, fd, span, counts, 0) < 0:
        return False
    return bool(counts[0] * mmap.PAGESIZE < offset % mmap.PAGESIZE + count)


def read_nowait(fd: int, buffer: memoryview, offset: int) -> bool:
    """Return whether all of ``buffer`` was filled. The result is False after any error."""
    if _preadv2 is None:
        return False
    start = _BufferStart.from_buffer(buffer)  # This keeps the buffer in place during the call.
    vector = _IOVEC.pack(ctypes.addressof(start), buffer.nbytes)
    return _preadv2(fd, vector, 1, ctypes.c_int64(offset), _RWF_NOWAIT) == buffer.nbytes
