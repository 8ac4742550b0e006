"""Syncs a whole directory tree, and changes its owner."""

import ctypes
import os
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from sos.host.filesystem import files, lookup


@contextmanager
def syncing_file_system(path: Path) -> Iterator[None]:
    """Sync all files below ``path`` after the block. Linux's syncfs(2) does that in one call."""
    if sys.platform != "linux":
        yield
        _sync_tree(path)
        return
    # ``syncfs`` reports the write errors that occurred since the descriptor was opened.
    descriptor = os.open(path, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
    try:
        yield
        if ctypes.CDLL(None, use_errno=True).syncfs(descriptor) != 0:
            number = ctypes.get_errno()
            raise OSError(number, os.strerror(number), str(path))
    finally:
        os.close(descriptor)


def _sync_tree(path: Path) -> None:
    """Sync ``path`` and everything below it, except directories that this user cannot write."""
    for entry in path.iterdir():
        if lookup.is_dir(entry) and not lookup.is_symlink(entry):
            if os.access(entry, os.W_OK):  # The root of a volume also has system directories.
                _sync_tree(entry)
        else:
            files.sync_path(entry)
    files.sync_path(path)


def set_tree_owner(path: str, like: os.stat_result) -> None:
    """Give everything below ``path`` the owner of ``like``, without following links."""
    if sys.platform != "win32":
        for _, _, names, descriptor in os.fwalk(os.path.realpath(path)):
            os.fchown(descriptor, like.st_uid, like.st_gid)
            for name in names:
                os.chown(name, like.st_uid, like.st_gid, dir_fd=descriptor, follow_symlinks=False)
