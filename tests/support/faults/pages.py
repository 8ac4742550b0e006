"""Where things lie in a file of LMDB, for tests that let them rot."""

from __future__ import annotations

import mmap
import struct
from pathlib import Path


def free_root(file: Path) -> int:
    """The offset of the page at which the list of free pages begins."""
    data = file.read_bytes()
    _, root = max(
        (struct.unpack_from("=Q", data, meta + 144), struct.unpack_from("=Q", data, meta + 80))
        for meta in (0, mmap.PAGESIZE)
    )
    return int(root[0]) * mmap.PAGESIZE


def free_number(file: Path) -> int:
    """The offset of the number of one free page, in a list that fits into its root."""
    return free_root(file) + mmap.PAGESIZE - 8
