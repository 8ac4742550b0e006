"""Buffers that lie on page boundaries, as direct I/O demands, and that are used again.

A block in fresh memory costs ten times what it costs to fill: the kernel finds and clears 256 pages for it. Blocks among the
small things of the heap leave holes, too, in which the next block has no place, so that a process grows.
"""

from __future__ import annotations

import ctypes
import io
from typing import Final

from sos.base.limits import BLOCK_BYTES, MIB

Buffer = bytes | bytearray | memoryview
PAGE_BYTES: Final = 4096

# What the blobs of bundles, pieces of bodies, and blocks need with their checksum, and room to be moved to a page boundary.
_POOLED_BYTES: Final = tuple(BLOCK_BYTES // part + 2 * PAGE_BYTES for part in (16, 8, 2, 1))
_FREE_BYTES_MAX: Final = 8 * MIB  # kept of each size while nobody needs them

# Of the process. Buffers are let go of in any thread; single operations of a dict or a list are atomic.
_held: Final[dict[int, int]] = {}  # the sizes of those that count and that somebody still holds
_free: Final[dict[int, list[bytes]]] = {size: [] for size in _POOLED_BYTES}
# The fewest that were free at a time since somebody last looked.
_unneeded: Final[dict[int, int]] = dict.fromkeys(_POOLED_BYTES, 0)


class _Region(io.BytesIO):
    """Memory that its views keep; with the last one it goes back to the free ones.

    A ``BytesIO`` takes and gives its bytes without a copy, as long as nobody else has them.
    """

    __slots__ = ()

    def __del__(self) -> None:
        _held.pop(id(self), None)
        memory = self.getvalue()
        free = _free.get(len(memory))
        if free is not None and len(free) * len(memory) < _FREE_BYTES_MAX:
            free.append(memory)


def held_bytes() -> int:
    """What all aligned buffers take that are still in use: bodies on their way to disks and members."""
    return sum(list(_held.values()))


def aligned_buffer(count: int, *, skip: int = 0, is_held: bool = True) -> memoryview:
    """A writable buffer of ``count`` bytes, of any content, whose byte ``skip`` lies on a page boundary.

    ``is_held``: it counts in ``held_bytes``.
    """
    assert skip <= count
    region = _region(count + PAGE_BYTES)
    view = region.getbuffer()
    if is_held:
        _held[id(region)] = len(view)
    start = -(_address(view) + skip) % PAGE_BYTES
    return view[start : start + count]


def block_buffer(count: int) -> memoryview:
    """As ``aligned_buffer``, for bytes on their way out: they do not count as held."""
    return aligned_buffer(count, is_held=False)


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


def forget_unneeded() -> None:
    """Let go of the free buffers that nobody needed since the last call: what one burst left would stay for ever."""
    for size, free in _free.items():
        del free[: _unneeded[size]]  # the other end is used again first
        _unneeded[size] = len(free)


def is_aligned(data: Buffer) -> bool:
    """Whether ``data`` begins on a page boundary and fills whole pages. ``False`` for read-only buffers: nobody aligns those."""
    if len(data) % PAGE_BYTES or isinstance(data, bytes):
        return False
    if isinstance(data, memoryview) and data.readonly:
        return False
    return _address(data) % PAGE_BYTES == 0


def _address(data: bytearray | memoryview) -> int:
    return ctypes.addressof(ctypes.c_char.from_buffer(data)) if len(data) else 0
