"""The lock that keeps other processes off a blob disk in use."""

import os
import threading
from contextlib import suppress
from typing import Final

from sos.host.filesystem import files

IN_USE: Final = "is in use by a running node: stop that node, or use another directory"


class DiskLock:
    """A lock on the directory itself, which needs no free space. Any thread may use it."""

    def __init__(self) -> None:
        self._held: tuple[int, os.stat_result] | None = None
        self._mutex = threading.Lock()  # This mutex is never held during I/O.

    @property
    def is_held(self) -> bool:
        return self._held is not None

    def acquire(self, path: str) -> bool:
        """Lock the directory that is now at ``path``. Return False if it is locked elsewhere.

        This blocks while the disk hangs. Raises: OSError.
        """
        held = self._held
        found = os.stat(path)
        if held is not None and os.path.samestat(held[1], found):
            return True
        descriptor = _open_locked(path)
        if descriptor is not None:
            self._replace((descriptor, found))
        return descriptor is not None

    def release(self) -> None:
        """Unlock the disk, so that it can be unmounted. This does not wait for the disk."""
        self._replace(None)

    def _replace(self, held: tuple[int, os.stat_result] | None) -> None:
        with self._mutex:
            before = self._held
            self._held = held
        if before is None:
            return
        with suppress(OSError):
            files.unlock(before[0])
        # Close in a thread, because the last close completes a lazy unmount, which waits for the
        # disk.
        try:
            threading.Thread(target=_close, args=(before[0],), name="disk", daemon=True).start()
        except RuntimeError:
            _close(before[0])


def is_locked(path: str) -> bool:
    """Whether any process, including this one, holds the disk. An unusable path is not locked."""
    try:
        descriptor = _open_locked(path, may_write=False)
    except OSError:
        return False
    if descriptor is not None:
        _close(descriptor)
    return descriptor is None


def _open_locked(path: str, *, may_write: bool = True) -> int | None:
    descriptor = files.open_for_lock(path, may_write=may_write)
    try:
        files.lock(descriptor)
    except OSError as error:
        _close(descriptor)
        if isinstance(error, BlockingIOError):
            return None
        raise
    return descriptor


def _close(descriptor: int) -> None:
    # A failed close loses nothing, because nothing was written through the descriptor.
    with suppress(OSError):
        os.close(descriptor)
