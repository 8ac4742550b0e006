"""Checks that no page of the catalog's file is used twice.

LMDB's free list has no checksum. Reading rows never reveals corruption in that list, and later
writes would overwrite intact rows. This module parses the file directly, following ``mdb.c`` of
LMDB 0.9. No process may write the file meanwhile.
"""

from __future__ import annotations

import os
import struct
import sys
from collections.abc import Iterator
from contextlib import suppress
from operator import itemgetter
from pathlib import Path
from typing import Final, NamedTuple

from sos.base.errors import Corruption
from sos.host.files import pread

_META_PAGES: Final = 2
# The magic number and format version, as laid out on 64-bit systems.
_LAYOUT: Final = struct.pack("=II", 0xBEEFC0DE, 1)
_LAYOUT_AT: Final = 16
# ``MDB_meta``: page size, root of the free list, root of the rows, last page and transaction id.
_META: Final = struct.Struct("=40xI36xQ40xQQQ")
# ``MDB_page``: page number, flags and end of the node offsets.
_HEAD: Final = struct.Struct("=Q2xHH2x")
_OVERFLOW_HEAD: Final = struct.Struct("=Q4xI")  # The page number and the page count.
# ``MDB_node``: value size, flags and key size. In a branch, the first two hold the child's page
# number.
_NODE: Final = struct.Struct("=IHH")
_NUMBER: Final = struct.Struct("=Q")
_NO_ROOT: Final = (1 << 64) - 1
_BRANCH: Final = 0x01  # A page flag.
_BIG: Final = 0x01  # A node flag: the value is in overflow pages.
_BIG_FLAG_AT: Final = 4 if sys.byteorder == "little" else 5  # The byte of a node that has it.


class Leaf(NamedTuple):
    """A page of rows."""

    first_key: bytes
    last_key: bytes
    row_count: int


def check_pages(file: Path) -> None:
    """Check the pages of a file that LMDB can open and that is not truncated.

    A file with another layout passes. Raises: Corruption, OSError.
    """
    for _ in checked_leaves(file):
        pass


def checked_leaves(file: Path) -> Iterator[Leaf]:
    """Do the work of ``check_pages``, and yield the leaves in the order of a scan."""
    with file.open("rb", buffering=0) as opened:
        if not _has_layout(opened.fileno()):
            return
        try:
            yield from _Pages(opened.fileno()).check()
        except (Corruption, struct.error) as error:
            what = error if isinstance(error, Corruption) else "a page leads beyond its end"
            raise Corruption(f"{file}: {what}") from error


def lacks_only_free_pages(file: Path) -> bool:
    """Return whether all pages beyond the end of the file are free. Raises: OSError.

    That is legal, because LMDB does not write a page that one transaction both allocates and frees.
    """
    with file.open("rb", buffering=0) as opened, suppress(Corruption, struct.error):
        return _has_layout(opened.fileno()) and _Pages(opened.fileno()).lacks_only_free()
    return False


def highest_page(file: Path) -> tuple[int, int]:
    """Return the highest last-page number among the meta pages, and the page size.

    Both are 0 for a file that has no meta pages or another layout. Raises: OSError.
    """
    with file.open("rb", buffering=0) as opened:
        first = pread(opened.fileno(), _META.size, 0)
        if len(first) < _META.size or not _has_layout(opened.fileno()):
            return 0, 0
        page_bytes = _META.unpack(first)[0]
        metas = (first, pread(opened.fileno(), _META.size, page_bytes))
    return max(_META.unpack(meta)[-2] for meta in metas if len(meta) == _META.size), page_bytes


def _has_layout(descriptor: int) -> bool:
    return pread(descriptor, len(_LAYOUT), _LAYOUT_AT) == _LAYOUT


def _has_only_small_values(leaf: bytes, nodes: tuple[int, ...]) -> bool:
    """Return whether the nodes at these offsets all lie within the page and have no flag."""
    if len(nodes) < 2 or max(nodes) + _NODE.size > len(leaf):
        return False  # With fewer than two offsets, ``itemgetter`` would not return a tuple.
    return not any(itemgetter(*nodes)(leaf[_BIG_FLAG_AT:]))


def _key_at(page: bytes, node: int) -> bytes:
    start = node + _NODE.size
    return page[start : start + _NODE.unpack_from(page, node)[2]]


class _Pages:
    def __init__(self, descriptor: int) -> None:
        self._descriptor = descriptor
        self._file_bytes = os.fstat(descriptor).st_size
        first = _META.unpack(pread(descriptor, _META.size, 0))
        self._page_bytes: int = first[0]
        newest = max(first, _META.unpack_from(self._read(1)), key=lambda meta: meta[-1])
        _, self._free_root, self._root, last, _ = newest
        # The file is too small to list that many free pages.
        if last > self._file_bytes // _NUMBER.size:
            raise Corruption(f"page {last} is not a plausible last page")
        self._is_taken = bytearray(b"\x01" * _META_PAGES).ljust(last + 1, b"\x00")

    def check(self) -> Iterator[Leaf]:
        for number, page, nodes in self._leaves(self._root):
            if not _has_only_small_values(page, nodes):  # This saves most of the time.
                for _ in self._values(number, page, nodes):
                    pass
            if nodes:
                yield Leaf(_key_at(page, nodes[0]), _key_at(page, nodes[-1]), len(nodes))
        for _ in self._free():
            pass

    def lacks_only_free(self) -> bool:
        whole = self._file_bytes // self._page_bytes
        return sum(number >= whole for number in self._free()) == len(self._is_taken) - whole

    def _free(self) -> Iterator[int]:
        """Claim the free pages and the pages of the free list. Return the numbers of the free
        pages.
        """
        records = (value for leaf in self._leaves(self._free_root) for value in self._values(*leaf))
        for offset, size_bytes in records:
            (count,) = _NUMBER.unpack(pread(self._descriptor, _NUMBER.size, offset))
            if count >= min(size_bytes // _NUMBER.size, len(self._is_taken)):
                raise Corruption(f"a free-list record is too short for {count} pages")
            listed = pread(self._descriptor, count * _NUMBER.size, offset + _NUMBER.size)
            for (number,) in _NUMBER.iter_unpack(listed):
                self._take(number)
                yield number

    def _leaves(self, root: int) -> Iterator[tuple[int, bytes, tuple[int, ...]]]:
        """Claim the pages of a tree, and yield each leaf's number, content and node offsets."""
        waiting = [] if root == _NO_ROOT else [root]
        while waiting:
            number = waiting.pop()
            page = self._take_own(number)
            _, flags, lower = _HEAD.unpack_from(page)
            nodes = struct.unpack_from(f"={(lower - _HEAD.size) // 2}H", page, _HEAD.size)
            if flags & _BRANCH:
                children = (_NODE.unpack_from(page, at) for at in reversed(nodes))
                waiting.extend(low | high << 32 for low, high, _ in children)
            else:
                yield number, page, nodes

    def _values(
        self, number: int, page: bytes, nodes: tuple[int, ...]
    ) -> Iterator[tuple[int, int]]:
        """Claim the overflow pages of a leaf, and yield the file offset and size of each value."""
        for at in nodes:
            size_bytes, flags, key_bytes = _NODE.unpack_from(page, at)
            start = at + _NODE.size + key_bytes
            if flags & _BIG:
                (first,) = _NUMBER.unpack_from(page, start)
                _, count = _OVERFLOW_HEAD.unpack_from(self._take_own(first))
                for following in range(first + 1, first + count):
                    self._take(following)
                yield first * self._page_bytes + _HEAD.size, size_bytes
            else:
                yield number * self._page_bytes + start, size_bytes

    def _take_own(self, number: int) -> bytes:
        """Claim a page whose header must hold its own number, because a write frees that number."""
        self._take(number)
        page = self._read(number)
        if _NUMBER.unpack_from(page) != (number,):
            raise Corruption(f"page {number} has the wrong number in its header")
        return page

    def _take(self, number: int) -> None:
        if number >= len(self._is_taken):
            raise Corruption(f"page {number} is referenced but is beyond the last page")
        if self._is_taken[number]:
            raise Corruption(f"page {number} is referenced twice, as free or in use")
        self._is_taken[number] = True

    def _read(self, number: int) -> bytes:
        return pread(self._descriptor, self._page_bytes, number * self._page_bytes)
