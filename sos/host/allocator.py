"""Tunes the C allocator for large buffers and for forks."""

from __future__ import annotations

import ctypes
import sys
from functools import cache
from typing import Final

from sos.base.limits import MIB

# The parameters of mallopt(3).
_M_TRIM_THRESHOLD: Final = -1
_M_MMAP_THRESHOLD: Final = -3
_SMALLEST_CHUNK_BYTES: Final = 24
_GAP_CHUNKS: Final = 16_384  # They take 512 KiB.


def reuse_large_buffers(*, buffer_bytes_max: int = 32 * MIB, kept_bytes: int = 256 * MIB) -> None:
    """Make glibc reuse freed buffers, where it would unmap them and fault new pages in.

    Each heap then keeps up to ``kept_bytes`` free. The defaults suit a command and not a server.
    """
    mallopt = getattr(ctypes.CDLL(None), "mallopt", None) if sys.platform == "linux" else None
    if mallopt is not None:  # musl has none
        mallopt(_M_MMAP_THRESHOLD, buffer_bytes_max)
        mallopt(_M_TRIM_THRESHOLD, kept_bytes)


@cache
def fill_heap_gaps() -> None:
    """Use up the small gaps that imports leave in the heap. Only the first call does anything.

    Otherwise each fork would allocate from them, and copy a shared page for a few bytes.
    """
    if sys.platform == "linux":
        malloc = ctypes.CDLL(None).malloc
        for _ in range(_GAP_CHUNKS):
            malloc(_SMALLEST_CHUNK_BYTES)
