"""Free space: new writes are refused long before zero; deletes, reads and elections go on (design, 11)."""

from __future__ import annotations

import os
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final

from sos.base.errors import is_shortage
from sos.host.disk_sizes import DiskSizes, free_bytes

_RELEASE_FACTOR: Final = 1.25  # low ends only when clearly above the reserve: no flapping
_TIGHT_FACTOR: Final = 2.0


class DiskWatch:
    """Whether the data directory's disk is below its reserve, and how much of that is left."""

    def __init__(self, path: str, *, sizes: DiskSizes) -> None:
        self._path = path
        self._reserve_bytes = sizes.reserve
        self.floor_bytes: Final = sizes.floor
        self.is_low = False
        self.free_bytes = 0
        self.total_bytes = 0

    def look(self) -> bool:
        """Look again; True when ``is_low`` changed."""
        with _unless_short():
            space = os.statvfs(self._path)
            self.total_bytes = space.f_blocks * space.f_frsize
        factor = _RELEASE_FACTOR if self.is_low else 1.0
        was_low, self.is_low = self.is_low, self.room_bytes() < self._reserve_bytes * factor
        return was_low != self.is_low

    @property
    def is_tight(self) -> bool:
        """Low, or so near to it that large uploads reach the reserve: refused, they leave it as it was."""
        return self.free_bytes < self._reserve_bytes * _TIGHT_FACTOR

    def is_relieved_by(self, more_bytes: int) -> bool:
        """Whether so much more would end ``is_low``, or else ``is_tight``, and is worth the while."""
        if not self.is_low:  # small writes go on, and would have to wait
            return more_bytes >= self._reserve_bytes * _TIGHT_FACTOR
        is_enough = self.free_bytes + more_bytes >= self._reserve_bytes * _RELEASE_FACTOR
        return is_enough and self._is_much(more_bytes)

    def takes_rows(self, catalog_free_bytes: int) -> bool:
        """Whether a low disk still takes what needs no blob: the catalog has free pages, and the journal some room."""
        return self._is_much(catalog_free_bytes) and self.free_bytes >= self._reserve_bytes // 2

    def _is_much(self, size_bytes: int) -> bool:
        return size_bytes >= self._reserve_bytes * (_RELEASE_FACTOR - 1)

    @property
    def is_full(self) -> bool:
        """Not even the reserve is left: this node takes no log entries, and must not lead."""
        return self.free_bytes < self.floor_bytes

    def room_bytes(self) -> int:
        """Free bytes now. Asked each time: a foreign process fills a small disk within milliseconds."""
        with _unless_short():
            self.free_bytes = free_bytes(self._path)
        return self.free_bytes


@contextmanager
def _unless_short() -> Iterator[None]:
    """The kernel may lack memory for an answer: the last one stands."""
    try:
        yield
    except OSError as error:
        if not is_shortage(error):
            raise
