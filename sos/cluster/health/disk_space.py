"""Monitors free space. Below a reserve, new writes are rejected; deletes, reads and elections
continue.
"""

from __future__ import annotations

import os
from typing import Final

from sos.base.errors import is_shortage
from sos.config.disk_sizes import DiskSizes
from sos.host.disk import free_bytes

# Hysteresis: the disk stays low until it is clearly above the reserve.
_RELEASE_FACTOR: Final = 1.25
_TIGHT_FACTOR: Final = 2.0


class DiskSpaceMonitor:
    """Tracks the free space of the data directory's file system against its reserve."""

    def __init__(self, path: str, *, sizes: DiskSizes) -> None:
        self._path = path
        self.reserve_bytes: Final = sizes.reserve
        self.floor_bytes: Final = sizes.floor
        self.is_low = False
        self.free_bytes = 0
        self.total_bytes = 0

    def look(self) -> bool:
        """Measure the free space, and return whether ``is_low`` changed."""
        try:
            space = os.statvfs(self._path)
            self.total_bytes = space.f_blocks * space.f_frsize
        except OSError as error:
            _raise_unless_shortage(error)
        factor = _RELEASE_FACTOR if self.is_low else 1.0
        was_low, self.is_low = self.is_low, self.room_bytes() < self.reserve_bytes * factor
        return was_low != self.is_low

    @property
    def is_tight(self) -> bool:
        """Whether the disk is low, or so close to it that large uploads reach the reserve.

        Such uploads are rejected and deleted, so ``is_low`` alone would not show the problem.
        """
        return self.free_bytes < self.reserve_bytes * _TIGHT_FACTOR

    def is_relieved_by(self, more_bytes: int) -> bool:
        """Return whether freeing ``more_bytes`` is worthwhile and would end ``is_low`` or
        ``is_tight``.
        """
        if not self.is_low:  # Small writes still succeed, and a compaction would delay them.
            return more_bytes >= self.reserve_bytes * _TIGHT_FACTOR
        is_enough = self.free_bytes + more_bytes >= self.reserve_bytes * _RELEASE_FACTOR
        return is_enough and self._is_significant(more_bytes)

    def takes_rows(self, catalog_free_bytes: int) -> bool:
        """Return whether a low disk can still accept writes that need no blob.

        That requires free pages in the catalog and some space for the journal.
        """
        return (
            self._is_significant(catalog_free_bytes) and self.free_bytes >= self.reserve_bytes // 2
        )

    def _is_significant(self, size_bytes: int) -> bool:
        return size_bytes >= self.reserve_bytes * (_RELEASE_FACTOR - 1)

    @property
    def is_full(self) -> bool:
        """Whether the reserve is used up too. The node then accepts no log entries and must not
        lead.
        """
        return self.free_bytes < self.floor_bytes

    def room_bytes(self) -> int:
        """Return the free bytes. This is never cached: another process can fill a disk in
        milliseconds.
        """
        try:
            self.free_bytes = free_bytes(self._path)
        except OSError as error:
            _raise_unless_shortage(error)
        return self.free_bytes


def _raise_unless_shortage(error: OSError) -> None:
    """Keep the last measurement if the kernel lacks the memory for a new one."""
    if not is_shortage(error):
        raise error
