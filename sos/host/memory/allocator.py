"""Tunes the C allocator for large buffers and for forks."""

import ctypes
import os
import sys
from functools import cache
from typing import Final

from sos.base.limits import MIB

# The parameters of mallopt(3).
_M_TRIM_THRESHOLD: Final = -1
_M_MMAP_THRESHOLD: Final = -3
_M_ARENA_MAX: Final = -8
_SMALLEST_CHUNK_BYTES: Final = 24
_GAP_CHUNKS: Final = 16_384  # They take 512 KiB.


def reuse_large_buffers(*, buffer_bytes_max: int = 32 * MIB, kept_bytes: int = 256 * MIB) -> None:
    """Make glibc reuse freed buffers, where it would unmap them and fault new pages in.

    Each heap then keeps up to ``kept_bytes`` free. The defaults suit a command and not a server.
    """
    _set_option(_M_MMAP_THRESHOLD, buffer_bytes_max)
    _set_option(_M_TRIM_THRESHOLD, kept_bytes)


def use_one_arena() -> None:
    """Make all threads share glibc's main heap, unless the operator has set ``MALLOC_ARENA_MAX``.

    ``malloc_trim`` does not shrink a thread's own arena, so each would keep its peak size. Each
    also reserves 64 MiB of addresses, which the catalog needs under ``RLIMIT_AS``. Call this before
    any thread or child process starts.
    """
    if os.environ.setdefault("MALLOC_ARENA_MAX", "1") == "1":  # Children that exec read this.
        _set_option(_M_ARENA_MAX, 1)


def _set_option(parameter: int, value: int) -> None:
    mallopt = getattr(ctypes.CDLL(None), "mallopt", None) if sys.platform == "linux" else None
    if mallopt is not None:  # musl has none
        mallopt(parameter, value)


@cache
def fill_heap_gaps() -> None:
    """Use up the small gaps that imports leave in the heap. Only the first call does anything.

    Otherwise each fork would allocate from them, and copy a shared page for a few bytes.
    """
    if sys.platform == "linux":
        malloc = ctypes.CDLL(None).malloc
        for _ in range(_GAP_CHUNKS):
            malloc(_SMALLEST_CHUNK_BYTES)
