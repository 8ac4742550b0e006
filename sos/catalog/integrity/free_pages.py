"""Checks that no page of the catalog's file is used twice.

LMDB's free list has no checksum. Reading rows never reveals corruption in that list, and later
writes would overwrite intact rows. This module parses the file directly, following ``mdb.c`` of
LMDB 0.9. No process may write the file meanwhile.

A walk in key order would cost a seek for each page. This one reads each level of the tree, and then
the large values, in file order. It does not depend on the page cache.
"""

import os
import struct
import sys
from collections.abc import Callable, Iterator
from contextlib import suppress
from operator import itemgetter, lt
from pathlib import Path
from typing import Final

from msgspec import Struct

from sos.base.errors import Corruption
from sos.base.limits import MIB
from sos.catalog.store.checkpoints import pending_roll_back
from sos.host.filesystem.files import pread

WINDOW_BYTES: Final = MIB  # A hard disk reads this much in the time of one seek.
PAGES_PER_PASS: Final = 150_000  # The list of pages to read takes about 30 MiB.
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
_LEAF: Final = 0x02
_BIG: Final = 0x01  # A node flag: the value is in overflow pages.
_BIG_FLAG_AT: Final = 4 if sys.byteorder == "little" else 5  # The byte of a node that has it.
_ABOVE_ALL_KEYS: Final = b"\xff" * 512

_Subtree = tuple[int, bytes, bytes]  # A page number, and the key range as in ``Leaf``.


class Leaf(Struct, frozen=True):
    """A page of rows. A search reaches it for the keys from ``low`` to below ``high``."""

    number: int
    page: bytes
    low: bytes
    high: bytes

    def small_rows(self) -> tuple[list[bytes], list[bytes]]:
        """Return the keys and the values of the rows that lie within the page.

        Raises: Corruption unless a search finds every row, struct.error.
        """
        # With this extra byte, a last value whose size is corrupt and too large fails its checksum,
        # instead of being cut to the right size at the end of the page.
        page = self.page + b"\0"
        read_node = _NODE.unpack_from
        node_bytes = _NODE.size
        all_keys: list[bytes] = []
        row_keys: list[bytes] = []
        values: list[bytes] = []
        for at in _nodes_of(page):
            size_bytes, flags, key_bytes = read_node(page, at)
            start = at + node_bytes + key_bytes
            row_key = page[at + node_bytes : start]
            all_keys.append(row_key)
            if not flags:
                row_keys.append(row_key)
                values.append(page[start : start + size_bytes])
            elif flags != _BIG:
                raise Corruption(f"page {self.number} has a row with unknown flags")
        is_ordered = all(map(lt, all_keys, [*all_keys[1:], self.high], strict=False))
        if not (all_keys and self.low <= all_keys[0] and is_ordered):
            raise Corruption(f"page {self.number} has rows out of order")
        return row_keys, values


class LargeRow(Struct, frozen=True):
    """A row whose value has pages of its own."""

    row_key: bytes
    value: bytes


def check_pages(file: Path, on_progress: Callable[[], object] = lambda: None) -> None:
    """Check the pages of a file that LMDB can open and that is not truncated.

    A file with another layout passes. Raises: Corruption, OSError.
    """
    for _ in checked_content(file, on_progress, is_strict=False):
        pass


def checked_content(
    file: Path, on_progress: Callable[[], object], *, is_strict: bool
) -> Iterator[Leaf | LargeRow]:
    """Do the work of ``check_pages``, and yield the rows, in no order of their keys.

    ``is_strict`` also rejects page flags that LMDB might ignore.
    """
    with file.open("rb", buffering=0) as opened:
        if not _has_layout(opened.fileno()):
            return
        try:
            yield from _Pages(opened.fileno(), on_progress, is_strict=is_strict).check()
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


def _nodes_of(page: bytes) -> tuple[int, ...]:
    _, _, lower = _HEAD.unpack_from(page)
    return struct.unpack_from(f"={(lower - _HEAD.size) // 2}H", page, _HEAD.size)


def _children(branch: bytes, low: bytes, high: bytes) -> Iterator[_Subtree]:
    nodes = _nodes_of(branch)
    bounds = [low, *(_key_at(branch, at) for at in nodes[1:]), high]  # LMDB ignores the first key.
    for position, at in enumerate(nodes):
        low_bits, high_bits, _ = _NODE.unpack_from(branch, at)
        yield low_bits | high_bits << 32, bounds[position], bounds[position + 1]


def _key_at(page: bytes, node: int) -> bytes:
    start = node + _NODE.size
    return page[start : start + _NODE.unpack_from(page, node)[2]]


def _large_values(leaf: bytes) -> Iterator[tuple[int, int, bytes]]:
    """Yield the first overflow page, the size and the key of each value outside the leaf."""
    for at in _nodes_of(leaf):
        size_bytes, flags, key_bytes = _NODE.unpack_from(leaf, at)
        if flags & _BIG:
            (first,) = _NUMBER.unpack_from(leaf, at + _NODE.size + key_bytes)
            yield first, size_bytes, _key_at(leaf, at)


class _Pages:
    """Walks a file's pages and *claims* each one. A page that is claimed twice is corruption."""

    def __init__(
        self,
        descriptor: int,
        on_progress: Callable[[], object] = lambda: None,
        *,
        is_strict: bool = False,
    ) -> None:
        self._on_progress = on_progress
        self._is_strict = is_strict
        self._window = b""  # The bytes of the file from ``_window_at`` on.
        self._window_at = -1
        self._descriptor = descriptor
        self._file_bytes = os.fstat(descriptor).st_size
        first = _META.unpack(pread(descriptor, _META.size, 0))
        self._page_bytes: int = first[0]
        newest = max(first, _META.unpack_from(self._read(1)), key=lambda meta: meta[-1])
        if (record := pending_roll_back(descriptor)) is not None:
            newest = _META.unpack_from(record.meta_page())
        _, self._free_root, self._root, last, _ = newest
        # The file is too small to list that many free pages.
        if last > self._file_bytes // _NUMBER.size:
            raise Corruption(f"page {last} is not a plausible last page")
        self._is_claimed = bytearray(b"\x01" * _META_PAGES).ljust(last + 1, b"\x00")

    def check(self) -> Iterator[Leaf | LargeRow]:
        large: list[tuple[int, int, bytes]] = []
        for leaf in self._leaves(self._root):
            yield leaf
            # Most leaves have no large value, and this check is much faster than parsing each node.
            if not _has_only_small_values(leaf.page, _nodes_of(leaf.page)):
                large.extend(_large_values(leaf.page))
            if len(large) >= PAGES_PER_PASS:
                yield from self._large_rows(large)
                large.clear()
        yield from self._large_rows(large)
        for _ in self._free():
            pass

    def _large_rows(self, values: list[tuple[int, int, bytes]]) -> Iterator[LargeRow]:
        for first, size_bytes, row_key in sorted(values):
            claimed_bytes = self._claim_overflow(first) * self._page_bytes
            offset = first * self._page_bytes + _HEAD.size
            yield LargeRow(row_key, self._read_bytes(offset, min(size_bytes, claimed_bytes)))

    def lacks_only_free(self) -> bool:
        whole = self._file_bytes // self._page_bytes
        return sum(number >= whole for number in self._free()) == len(self._is_claimed) - whole

    def _free(self) -> Iterator[int]:
        """Claim the free pages and the pages of the free list, and yield the free pages."""
        records = (value for leaf in self._leaves(self._free_root) for value in self._values(leaf))
        for offset, size_bytes in records:
            (count,) = _NUMBER.unpack(pread(self._descriptor, _NUMBER.size, offset))
            if count >= min(size_bytes // _NUMBER.size, len(self._is_claimed)):
                raise Corruption(f"a free-list record is too short for {count} pages")
            listed = pread(self._descriptor, count * _NUMBER.size, offset + _NUMBER.size)
            for (number,) in _NUMBER.iter_unpack(listed):
                self._claim(number)
                yield number

    def _leaves(self, root: int) -> Iterator[Leaf]:
        """Claim the pages of a tree, and yield its leaves."""
        return self._descend([] if root == _NO_ROOT else [(root, b"", _ABOVE_ALL_KEYS)])

    def _descend(self, level: list[_Subtree]) -> Iterator[Leaf]:
        below: list[_Subtree] = []
        for number, low, high in sorted(level):
            page = self._claim_and_read(number)
            _, flags, _ = _HEAD.unpack_from(page)
            if self._is_strict and flags not in (_BRANCH, _LEAF):
                raise Corruption(f"page {number} has unknown flags")
            if flags & _BRANCH:
                below.extend(_children(page, low, high))
            else:
                yield Leaf(number, page, low, high)
            if len(below) >= PAGES_PER_PASS:
                yield from self._descend(below)
                below.clear()
        if below:
            yield from self._descend(below)

    def _values(self, leaf: Leaf) -> Iterator[tuple[int, int]]:
        """Claim the overflow pages of a leaf, and yield the file offset and size of each value."""
        for at in _nodes_of(leaf.page):
            size_bytes, flags, key_bytes = _NODE.unpack_from(leaf.page, at)
            if not flags & _BIG:
                yield leaf.number * self._page_bytes + at + _NODE.size + key_bytes, size_bytes
        for first, size_bytes, _ in _large_values(leaf.page):
            self._claim_overflow(first)
            yield first * self._page_bytes + _HEAD.size, size_bytes

    def _claim_overflow(self, first: int) -> int:
        """Claim the pages of a large value, and return their count."""
        count: int = _OVERFLOW_HEAD.unpack_from(self._claim_and_read(first))[1]
        for following in range(first + 1, first + count):
            self._claim(following)
        return count

    def _claim_and_read(self, number: int) -> bytes:
        """Claim and read a page, and check that its header holds its own number.

        When LMDB rewrites a page, it frees the number in the header. A wrong number would therefore
        free another page that is still in use.
        """
        self._claim(number)
        page = self._read(number)
        if _NUMBER.unpack_from(page) != (number,):
            raise Corruption(f"page {number} has the wrong number in its header")
        return page

    def _claim(self, number: int) -> None:
        if number >= len(self._is_claimed):
            raise Corruption(f"page {number} is referenced but is beyond the last page")
        if self._is_claimed[number]:
            raise Corruption(f"page {number} is referenced twice, as free or in use")
        self._is_claimed[number] = True

    def _read(self, number: int) -> bytes:
        return self._read_bytes(number * self._page_bytes, self._page_bytes)

    def _read_bytes(self, offset: int, size_bytes: int) -> bytes:
        start = offset % WINDOW_BYTES
        if offset - start != self._window_at:
            self._window_at = offset - start
            self._window = b""
            # A failed read of the window is retried below for just the requested bytes. A bad
            # sector therefore matters only if the walk needs a page on it.
            with suppress(OSError):
                self._window = pread(self._descriptor, WINDOW_BYTES, self._window_at)
            self._on_progress()
        if start + size_bytes > len(self._window):
            return pread(self._descriptor, size_bytes, offset)
        return self._window[start : start + size_bytes]
