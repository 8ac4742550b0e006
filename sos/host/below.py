"""Opens files below a directory without following links, even if the tree changes meanwhile."""

from __future__ import annotations

import errno
import os
import stat
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path


@contextmanager
def open_below(root: Path, path: str) -> Iterator[int]:
    """Open ``path`` for reading, as a directory if it ends in a slash. A pipe does not block.

    Raises: OSError, with ELOOP if any part of ``path`` is a link.
    """
    if not hasattr(os, "O_NOFOLLOW"):
        raise OSError(errno.ENOTSUP, "this system cannot open files without following links")
    *folders, name = path.split("/")
    if {"", ".", ".."}.intersection(path.removesuffix("/").split("/")) or "\0" in path:
        raise FileNotFoundError(errno.ENOENT, os.strerror(errno.ENOENT))
    descriptor = os.open(root, os.O_RDONLY | os.O_DIRECTORY)
    try:
        for folder in folders:
            descriptor = _descend(descriptor, folder, os.O_DIRECTORY)
        if name:
            descriptor = _descend(descriptor, name, os.O_NONBLOCK | os.O_NOCTTY)
        yield descriptor
    finally:
        os.close(descriptor)


def _descend(parent: int, name: str, flags: int) -> int:
    try:
        child = os.open(name, os.O_RDONLY | os.O_NOFOLLOW | flags, dir_fd=parent)
    except OSError as error:
        if stat.S_ISLNK(os.lstat(name, dir_fd=parent).st_mode):
            raise OSError(errno.ELOOP, f"the symbolic link {name!r} is not followed") from error
        raise
    os.close(parent)
    return child
