"""Reads from the page cache with preadv2(2) and ``RWF_NOWAIT``, which never waits for a disk.

This calls libc, because Python builds for old Linux versions, such as conda's, lack the flag.
"""

import ctypes
import struct
import sys
from collections.abc import Callable
from typing import Final

_RWF_NOWAIT: Final = 8
_IOVEC: Final = struct.Struct("PN")
_BufferStart: Final = ctypes.c_char * 0
_preadv2: Callable[..., int] | None = None
if sys.platform == "linux":
    _preadv2 = getattr(ctypes.CDLL(None), "preadv2", None)  # musl lacks it before 1.2.5.


def has_nowait_reads() -> bool:
    return _preadv2 is not None


def read_nowait(fd: int, buffer: memoryview, offset: int) -> bool:
    """Return whether all of ``buffer`` was filled. The result is False after any error."""
    if _preadv2 is None:
        return False
    start = _BufferStart.from_buffer(buffer)  # This keeps the buffer in place during the call.
    vector = _IOVEC.pack(ctypes.addressof(start), buffer.nbytes)
    return _preadv2(fd, vector, 1, ctypes.c_int64(offset), _RWF_NOWAIT) == buffer.nbytes
