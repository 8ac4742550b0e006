"""Keeps a node's process on the data directory that it started with.

After a mount over that directory, its path leads to another drive until the core notices and stops.
The process therefore holds the directory open, and ``anchored`` leads each path through that
descriptor. This needs no system call, and unlike a check before each write it leaves no race.
``SystemDisk`` anchors its paths, and code that bypasses it must call ``anchored`` itself. Only
Linux has such paths. Elsewhere, ``anchored`` changes nothing.
"""

import os
import sys
from contextlib import suppress
from pathlib import PurePath

from sos.host.filesystem import files

# The descriptor's path for each spelling of the directory. All of them end with a slash.
_anchors: dict[str, str] = {}


class _AnchoredPath(str):
    """A path below /proc that appears in error messages as the path that the operator knows."""

    __slots__ = ("shown",)
    shown: str

    def __str__(self) -> str:
        return self.shown

    def __repr__(self) -> str:
        return repr(self.shown)


def anchor_directory(path: str) -> None:
    """Hold ``path`` open for the life of this process. Its first use reports any error."""
    if sys.platform == "linux":
        with suppress(OSError):
            anchor_to(path, os.open(path, os.O_PATH | os.O_DIRECTORY))


def anchor_to(path: str, descriptor: int) -> None:
    """Lead ``path`` to an open directory, such as one that the parent process has passed."""
    for spelling in (path, str(PurePath(path))):
        _anchors[os.path.join(spelling, "")] = f"/proc/self/fd/{descriptor}/"


def anchored(path: str | os.PathLike[str]) -> str:
    """Return the argument for a call of ``os``. ``str`` and ``Path`` would undo the anchoring."""
    text = os.fspath(path)
    for prefix, anchor in _anchors.items():
        if text.startswith(prefix) or text == prefix[:-1]:
            result = _AnchoredPath(anchor + text[len(prefix) :])
            result.shown = text
            return result
    return text


def remove_file(path: str | os.PathLike[str]) -> None:
    """Unlink ``path`` if it exists. Raises: OSError."""
    with suppress(FileNotFoundError):
        files.unlink(anchored(path))


def ensure_directory(path: str | os.PathLike[str]) -> None:
    """Create a private directory, unless its name exists. Raises: OSError."""
    with suppress(FileExistsError):
        files.make_directory(anchored(path))


def overwrite(path: str | os.PathLike[str], data: bytes) -> None:
    """Write a private file in place, without a sync. Raises: OSError."""
    with open(anchored(path), "wb", opener=files.open_file) as file:
        file.write(data)
