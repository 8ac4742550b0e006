"""A pool of page-aligned buffers, as direct I/O requires.

Allocating a fresh block costs ten times as much as filling it, because the kernel must find and
clear 256 pages. Blocks also fragment the heap, which makes the process grow.

Reuse is safe because memory returns to the pool only when no view of it is left. No limit depends
on when that happens: ``buffer_ledger`` counts the buffers of uploads.
"""

import ctypes
import io
from typing import Final

from sos.base.limits import BLOCK_BYTES, MIB

Buffer = bytes | bytearray | memoryview
PAGE_BYTES: Final = 4096

# The size classes fit batched blobs, pieces and blocks, each with its checksum and padding for
# alignment.
_POOLED_BYTES: Final = tuple(BLOCK_BYTES // part + 2 * PAGE_BYTES for part in (16, 8, 2, 1))
# Large bodies use only blocks. A body that is encoded on arrival releases all its blocks at once.
_FREE_BLOCK_BYTES_MIN: Final = 16 * MIB
_FREE_BLOCK_BYTES_MAX: Final = 96 * MIB

# This state is process-wide. Any thread may release a buffer, which is safe because single dict and
# list operations are atomic.
_free: Final[dict[int, list[bytes]]] = {size: [] for size in _POOLED_BYTES}
# The low-water mark of each free list since the last ``forget_unneeded``.
_unneeded: Final[dict[int, int]] = dict.fromkeys(_POOLED_BYTES, 0)
# The most unused memory that each size class keeps.
_free_bytes_max: Final = dict.fromkeys(_POOLED_BYTES, 8 * MIB)
_free_bytes_max[_POOLED_BYTES[-1]] = _FREE_BLOCK_BYTES_MIN


class _Region(io.BytesIO):
    """Memory that returns to the pool when its last view is released.

    A ``BytesIO`` adopts and returns its bytes without copying, as long as it has the only
    reference.
    """

    __slots__ = ()

    def __del__(self) -> None:
        memory = self.getvalue()
        free = _free.get(len(memory))
        if free is not None and len(free) * len(memory) < _free_bytes_max[len(memory)]:
            free.append(memory)


def aligned_buffer(count: int, *, skip: int = 0) -> memoryview:
    """Return an uninitialized buffer of ``count`` bytes whose offset ``skip`` is page-aligned."""
    assert skip <= count
    view = _region(count + PAGE_BYTES).getbuffer()
    start = -(_address(view) + skip) % PAGE_BYTES
    return view[start : start + count]


def _region(count: int) -> _Region:
    for size in _POOLED_BYTES:
        if size // 2 < count <= size:
            free = _free[size]
            try:
                memory = free.pop()
            except IndexError:
                memory = bytes(size)
            _unneeded[size] = min(_unneeded[size], len(free))
            return _Region(memory)
    return _Region(bytes(count))


def size_pool(upload_bytes: int) -> None:
    """Let the unused blocks take up to a quarter of this process's budget for uploads."""
    share_bytes = max(upload_bytes // 4, _FREE_BLOCK_BYTES_MIN)
    _free_bytes_max[_POOLED_BYTES[-1]] = min(share_bytes, _FREE_BLOCK_BYTES_MAX)


def forget_unneeded() -> None:
    """Free the pooled buffers that were not needed since the last call."""
    for size, free in _free.items():
        del free[: _unneeded[size]]  # Buffers are reused from the other end.
        _unneeded[size] = len(free)


def is_aligned(data: Buffer) -> bool:
    """Return whether ``data`` starts on a page boundary and fills whole pages.

    Read-only buffers are never aligned on purpose, so they give False.
    """
    if len(data) % PAGE_BYTES or isinstance(data, bytes):
        return False
    if isinstance(data, memoryview) and data.readonly:
        return False
    return _address(data) % PAGE_BYTES == 0


def _address(data: bytearray | memoryview) -> int:
    return ctypes.addressof(ctypes.c_char.from_buffer(data)) if len(data) else 0
