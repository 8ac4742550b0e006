"""Reports events of a path: new folders, that it was emptied, moved or unmounted, or opened."""

import asyncio
import ctypes
import errno
import os
import select
import struct
import sys
from collections.abc import Callable, Iterable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from typing import Final

# IN_MOVED_FROM, IN_DELETE, IN_DELETE_SELF and IN_MOVE_SELF of inotify(7).
_REMOVALS: Final = 0x40 | 0x200 | 0x400 | 0x800
_ARRIVALS: Final = 0x80 | 0x100  # IN_MOVED_TO and IN_CREATE
_OPENING: Final = 0x20  # IN_OPEN
_FOLDER_OR_OVERFLOW: Final = 0x40000000 | 0x4000  # IN_ISDIR and IN_Q_OVERFLOW
_EVENT: Final = struct.Struct("iIII")  # The watch, the mask, a cookie and the length of the name.
_POLL_S: Final = 1.0  # A failed file system and a renamed parent cause no event.
_POLL_WITHOUT_EVENTS_S: Final = 0.1


class PathEvents:
    """Becomes readable when a directory may have been emptied, moved or unmounted.

    The caller checks the directory then, and at least every ``poll_s``. The descriptors stay open
    until the process exits. Only Linux has events.
    """

    def __init__(self, path: str) -> None:
        self.poll_s = _POLL_S
        if sys.platform != "linux":
            return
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

    if sys.platform == "linux":

        def fileno(self) -> int:
            return self._sources.fileno()

    def subscribe(self, callback: Callable[[], None]) -> None:
        """Make the running event loop call ``callback`` while there are events."""
        if sys.platform == "linux":
            asyncio.get_running_loop().add_reader(self.fileno(), callback)

    def clear(self) -> None:
        """Discard the events so far. Call this before each check."""
        if sys.platform == "linux" and self._inotify in dict(self._sources.poll(0)):
            os.read(self._inotify, 65536)


@contextmanager
def folder_events(path: str) -> Iterator[asyncio.Event]:
    """Yield an event that is set when ``path`` gains or loses a folder, if inotify is available."""
    changed = asyncio.Event()
    if sys.platform != "linux":
        yield changed
        return
    loop = asyncio.get_running_loop()
    libc = ctypes.CDLL(None)

    def read() -> None:
        events = os.read(inotify, 4096)
        while events:
            _, mask, _, name_bytes = _EVENT.unpack_from(events)
            if mask & _FOLDER_OR_OVERFLOW:
                changed.set()
            events = events[_EVENT.size + name_bytes :]

    with ExitStack() as stack:
        if (inotify := libc.inotify_init1(os.O_NONBLOCK | os.O_CLOEXEC)) >= 0:
            stack.callback(os.close, inotify)
            libc.inotify_add_watch(inotify, os.fsencode(path), _ARRIVALS | _REMOVALS)
            loop.add_reader(inotify, read)
            stack.callback(loop.remove_reader, inotify)
        yield changed


@contextmanager
def file_openings(paths: Iterable[Path]) -> Iterator[Callable[[], bool]]:
    """Yield a function that says whether any process of this host has opened one of the files.

    Raises: OSError if inotify is not available.
    """
    if sys.platform != "linux":
        raise OSError(errno.ENOSYS, "only Linux has inotify")
    libc = ctypes.CDLL(None, use_errno=True)

    def checked(result: int) -> int:
        if result < 0:
            raise OSError(ctypes.get_errno(), f"inotify: {os.strerror(ctypes.get_errno())}")
        return result

    with open(checked(libc.inotify_init1(os.O_CLOEXEC)), "rb", buffering=0) as inotify:
        for path in paths:
            checked(libc.inotify_add_watch(inotify.fileno(), os.fsencode(path), _OPENING))
        events = select.poll()
        events.register(inotify, select.POLLIN)
        yield lambda: bool(events.poll(0))
