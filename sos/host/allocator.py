"""Tunes the allocators of C and Python, for large buffers and for memory shared with forks."""

from __future__ import annotations

import ctypes
import sys
from functools import cache
from typing import Final

from sos.base.limits import KIB, MIB

# The parameters of mallopt(3).
_M_TRIM_THRESHOLD: Final = -1
_M_MMAP_THRESHOLD: Final = -3
# Python serves each of these sizes from pools of its own (Objects/obmalloc.c).
_OBJECT_SIZES: Final = range(16, 513, 16)
_POOL_BYTES: Final = 16 * KIB
# Large sizes come first, to save calls. The small ones each have their own free list in glibc.
_CHUNK_SIZES: Final = (64 * KIB, 16 * KIB, 4 * KIB, 2 * KIB, *range(1032, 23, -16))
_FILL_BYTES_MAX: Final = 8 * MIB  # Ends the filling under an allocator that works differently.


def reuse_large_buffers() -> None:
    """Make glibc reuse freed buffers, where it would unmap them and fault new pages in.

    The process then keeps its peak memory, so this suits a command and not a server.
    """
    mallopt = getattr(ctypes.CDLL(None), "mallopt", None) if sys.platform == "linux" else None
    if mallopt is not None:  # musl has none
        mallopt(_M_MMAP_THRESHOLD, 32 * MIB)
        mallopt(_M_TRIM_THRESHOLD, 256 * MIB)


@cache
def fill_heap_gaps() -> None:
    """Allocate the free gaps between live objects, and never free them. Only the first call acts.

    A fork would put its new objects into these gaps, and copy a whole shared page for each of them.
    Without gaps, its objects lie together on new pages.
    """
    _fill_object_pools()
    _fill_malloc_heap()


def _fill_object_pools() -> None:
    """Allocate objects of each size until a pool turns out to have been nearly empty."""
    allocate = ctypes.pythonapi["PyObject_Malloc"]
    allocate.argtypes, allocate.restype = [ctypes.c_size_t], ctypes.c_size_t
    left_bytes = _FILL_BYTES_MAX
    for size in _OBJECT_SIZES:
        last_pool = taken_bytes = 0
        while taken_bytes < _POOL_BYTES * 7 // 8 and left_bytes > 0:
            pool = allocate(size) // _POOL_BYTES
            taken_bytes = taken_bytes + size if pool == last_pool else 0
            last_pool = pool
            left_bytes -= size


def _fill_malloc_heap() -> None:
    """Return free pages to the kernel, then allocate each size until the heap has to grow."""
    libc = ctypes.CDLL(None)
    if not hasattr(libc, "malloc_trim"):  # Only glibc has this function.
        return
    for function in (libc.malloc_trim, libc.malloc, libc.sbrk):
        function.argtypes, function.restype = [ctypes.c_size_t], ctypes.c_size_t
    libc.malloc_trim(0)
    end = libc.sbrk(0) - 8 * KIB  # Trimming leaves up to a page free at the end.
    left_bytes = _FILL_BYTES_MAX
    for size in _CHUNK_SIZES:
        while left_bytes > 0 and libc.malloc(size) + size < end:
            left_bytes -= size
