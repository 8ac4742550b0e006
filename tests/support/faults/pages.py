"""Locates structures in an LMDB file, for tests that corrupt them."""

import mmap
import struct
from pathlib import Path


def free_root(file: Path) -> int:
    """Return the offset of the root page of the free list."""
    data = file.read_bytes()
    _, root = max(
        (struct.unpack_from("=Q", data, meta + 144), struct.unpack_from("=Q", data, meta + 80))
        for meta in (0, mmap.PAGESIZE)
    )
    return int(root[0]) * mmap.PAGESIZE


def free_number(file: Path) -> int:
    """Return the offset of one page number in a free list that fits in its root page."""
    return free_root(file) + mmap.PAGESIZE - 8
