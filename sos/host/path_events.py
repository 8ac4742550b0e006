"""Reports that a directory may have been emptied, moved, unmounted or covered by a mount."""

from __future__ import annotations

import ctypes
import os
import select
from contextlib import suppress
from typing import Final

# IN_MOVED_FROM, IN_DELETE, IN_DELETE_SELF and IN_MOVE_SELF of inotify(7).
_REMOVALS: Final = 0x40 | 0x200 | 0x400 | 0x800
_POLL_S: Final = 1.0  # A failed file system and a renamed parent cause no event.
_POLL_WITHOUT_EVENTS_S: Final = 0.1


class PathEvents:
    """Check the path whenever this object is readable, and at least every ``poll_s``.

    The descriptors stay open until the process exits.
    """

    def __init__(self, path: str) -> None:
        self.poll_s = _POLL_WITHOUT_EVENTS_S
        self._sources = select.epoll()
        libc = ctypes.CDLL(None)
        self._inotify: int = libc.inotify_init1(os.O_NONBLOCK | os.O_CLOEXEC)
        if libc.inotify_add_watch(self._inotify, os.fsencode(path), _REMOVALS) < 0:
            return  # Each user has a limited number of instances and watches.
        with suppress(OSError):
            self._sources.register(self._inotify, select.EPOLLIN)
            self._sources.register(os.open("/proc/self/mounts", os.O_RDONLY), select.EPOLLPRI)
            self.poll_s = _POLL_S

    def fileno(self) -> int:
        return self._sources.fileno()

    def clear(self) -> None:
        """Discard the events so far. Call this before each check."""
        if self._inotify in dict(self._sources.poll(0)):
            os.read(self._inotify, 65536)
