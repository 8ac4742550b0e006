"""Classifies file system errors, and turns them into the errors that stop or refuse a node."""

import errno
import os
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Final

from sos.base.errors import (
    DISK_FAULT_ERRNOS,
    EXIT_DISK,
    DiskFull,
    FatalStop,
    StartRefused,
)
from sos.host.storage.disk_interface import Disk

_NO_SPACE: Final = (errno.ENOSPC, errno.EDQUOT)


def sync_failed(path: str, error: OSError) -> FatalStop:
    """The fatal error for a failed sync."""
    return FatalStop(f"sync of {path} failed: {error.strerror}", exit_code=EXIT_DISK)


def is_no_space(error: BaseException | None) -> bool:
    """Whether ``error`` reports a full disk or an exceeded quota."""
    return isinstance(error, OSError) and error.errno in _NO_SPACE


def is_caused_by_full_disk(error: BaseException) -> bool:
    """Whether ``error`` is a ``DiskFull``, or a stop that one caused.

    A sync can also fail with ENOSPC, but it never raises ``DiskFull``.
    """
    while (
        isinstance(error, FatalStop | StartRefused)
        and error.exit_code == EXIT_DISK
        and error.__cause__
    ):
        error = error.__cause__
    # Exclude a DiskFull during cleanup after another error, which may have been a failed sync.
    return isinstance(error, DiskFull) and (error.__cause__ or error).__context__ is None


@contextmanager
def raising_disk_full(path: str | os.PathLike[str]) -> Iterator[None]:
    """Convert ENOSPC and EDQUOT to ``DiskFull`` for writes to ``path`` that bypass ``Disk``.

    Never use this around a sync.
    """
    try:
        yield
    except OSError as error:
        if isinstance(error, DiskFull) or not is_no_space(error):
            raise
        raise as_disk_full(error, os.fspath(path)) from error


def is_disk_fault(error: BaseException | None) -> bool:
    """Whether ``error`` means that the disk or its file system is broken."""
    return isinstance(error, OSError) and error.errno in DISK_FAULT_ERRNOS


def has_damaged_inode(disk: Disk, path: str) -> bool:
    """Whether even the lookup of ``path`` meets a disk fault. Raises: OSError for a shortage.

    No call can read, rename, replace or unlink such a file.
    """
    try:
        disk.exists(path)
    except OSError as error:
        if is_disk_fault(error):
            return True
        raise
    return False


def start_refusal(path: str, error: OSError) -> StartRefused | None:
    """The startup error for data directory ``path`` if its disk is full or failing, else None."""
    if is_no_space(error):
        reason = "no space is left on its disk; free some, then start again: nothing is lost"
        return StartRefused(f"--data {path}: {reason}", exit_code=EXIT_DISK)
    return disk_fault_refusal(path) if is_disk_fault(error) else None


@contextmanager
def refusing_unreadable(path: str) -> Iterator[None]:
    """Convert an OSError from reading the data directory ``path`` to StartRefused."""
    try:
        yield
    except OSError as error:
        unread = StartRefused(f"--data {path}: cannot be read: {error.strerror}")
        raise start_refusal(path, error) or unread from error


def disk_fault_refusal(path: str) -> StartRefused:
    """The startup error for data directory ``path``, whose disk is failing."""
    reason = "its disk fails with I/O errors (see `dmesg`); repair or replace it, then start again"
    return StartRefused(f"--data {path}: {reason}", exit_code=EXIT_DISK)


def misplaced_path_refusal(error: BaseException) -> StartRefused | None:
    """The startup error if ``error`` met a file in place of a directory, or the reverse.

    Such an error comes from a manual change, not from a disk fault or a bug.
    """
    met = error.__cause__ if isinstance(error, FatalStop) else error
    if not isinstance(met, IsADirectoryError | NotADirectoryError) or met.filename is None:
        return None
    named = Path(os.path.realpath(met.filename2 or met.filename))
    path = next(ancestor for ancestor in (named, *named.parents) if os.path.lexists(ancestor))
    what = "a directory, where a file" if os.path.isdir(path) else "a file, where a directory"
    return StartRefused(f"{path} is {what} belongs: move it away and restore the original")


def lock_is_held(path: str) -> StartRefused:
    """The startup error for a lock file that another process holds."""
    directory = os.path.dirname(path)
    return StartRefused(
        f"data directory {directory} is in use by another process: stop that one first, "
        "or choose another --data"
    )


def as_disk_full(error: OSError, path: str) -> OSError:
    """Return ``DiskFull`` if ``error`` reports a lack of space, else ``error`` itself."""
    if error.errno in _NO_SPACE:
        return DiskFull(error.errno, f"no space: {error.strerror}", path)
    return error
