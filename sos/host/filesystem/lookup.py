"""Tests whether paths exist, and finds them by pattern, without taking an error for absence.

The methods of ``pathlib.Path`` with the same purposes ignore every OSError. A failing disk or a
lack of memory then looks like a missing file. Unless its docstring says otherwise, each function
here raises OSError for any error that does not prove absence, and does not anchor its path.
"""

import errno
import os
import stat
from collections.abc import Callable, Iterator
from contextlib import suppress
from fnmatch import fnmatch
from pathlib import Path
from typing import Final

from sos.base.errors import DISK_FAULT_ERRNOS, is_shortage
from sos.host.filesystem.anchor import anchored

# macOS can report EBADF for a missing name below /dev/fd.
_ABSENT_ERRNOS: Final = frozenset({errno.ENOENT, errno.ENOTDIR, errno.EBADF, errno.ELOOP})
# A drive without a medium, an invalid name, and a loop of links.
_ABSENT_WINDOWS_ERRORS: Final = frozenset({21, 123, 1921})


def exists(path: Path) -> bool:
    """Whether ``path`` exists. A link is followed."""
    return _mode(os.stat, path) is not None


def is_dir(path: Path) -> bool:
    """Whether ``path`` is a directory, or a link to one."""
    return stat.S_ISDIR(_mode(os.stat, path) or 0)


def is_file(path: Path) -> bool:
    """Whether ``path`` is a regular file, or a link to one."""
    return stat.S_ISREG(_mode(os.stat, path) or 0)


def is_symlink(path: Path) -> bool:
    return stat.S_ISLNK(_mode(os.lstat, path) or 0)


def name_exists(path: str | os.PathLike[str]) -> bool:
    """Whether the anchored ``path`` has a ``visible_mode``. A link is not followed."""
    return bool(visible_mode(anchored(path), os.lstat))


def visible_mode(
    path: str | os.PathLike[str], read_status: Callable[..., os.stat_result] | None = None
) -> int:
    """Return the ``st_mode`` of ``path``, or 0 if it is absent. By default, a link is followed.

    A disk fault or a resource shortage raises OSError. Any other error, such as denied access,
    counts as absence.
    """
    try:
        return _mode(read_status or os.stat, path) or 0
    except OSError as error:
        if error.errno in DISK_FAULT_ERRNOS or is_shortage(error):
            raise
        return 0


def glob(directory: Path, pattern: str) -> Iterator[Path]:
    """Yield the paths below ``directory`` that match ``pattern``, in no particular order.

    Slashes separate the parts of the pattern. The part ``**`` matches any number of directories,
    and follows no link. A directory that this user may not list, such as ``lost+found``, counts as
    empty.
    """
    if is_dir(directory):
        yield from _matches(directory, pattern.split("/"))


def _matches(path: Path, parts: list[str]) -> Iterator[Path]:
    if not parts:
        yield path
        return
    part, *rest = parts
    with suppress(PermissionError):
        if part == "**":
            yield from _matches(path, rest)
            for entry in _entries(path):
                if entry.is_dir(follow_symlinks=False):
                    yield from _matches(path / entry.name, parts)
        elif any(wildcard in part for wildcard in "*?["):
            for entry in _entries(path):
                if fnmatch(entry.name, part):
                    yield from _matches(path / entry.name, rest)
        elif exists(path / part):
            yield from _matches(path / part, rest)


def _entries(directory: Path) -> list[os.DirEntry[str]]:
    try:
        with os.scandir(directory) as entries:
            return list(entries)
    except OSError as error:
        if not _proves_absence(error):
            raise
        return []


def _mode(read_status: Callable[..., os.stat_result], path: str | os.PathLike[str]) -> int | None:
    """Return the ``st_mode`` of ``path``, or None if it does not exist."""
    try:
        return read_status(path).st_mode
    except ValueError:  # No file has a name with a NUL, or one that cannot be encoded.
        return None
    except OSError as error:
        if not _proves_absence(error):
            raise
        return None


def _proves_absence(error: OSError) -> bool:
    windows_error = getattr(error, "winerror", None)
    return error.errno in _ABSENT_ERRNOS or windows_error in _ABSENT_WINDOWS_ERRORS
