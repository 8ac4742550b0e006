"""Opens files below a directory without following links, even if the tree changes meanwhile."""

import errno
import os
import stat
import sys
from collections.abc import Iterator
from contextlib import AbstractContextManager, ExitStack, contextmanager
from pathlib import Path

Folder = int | str  # A descriptor or, on Windows, a path. ``os.scandir`` and ``os.stat`` take both.


@contextmanager
def open_below(root: Path, path: str) -> Iterator[int]:
    """Open a file for reading. A pipe does not block.

    Raises: OSError, with ELOOP if any part of ``path`` is a link.
    """
    *folders, name = _names(path)
    with _enter(root, folders) as folder:
        descriptor = _open_in(folder, name)
    try:
        yield descriptor
    finally:
        os.close(descriptor)


def folder_below(root: Path, path: str) -> AbstractContextManager[Folder]:
    """Like ``open_below``, for a directory. ``path`` may be empty, or end in a slash."""
    return _enter(root, _names(path.removesuffix("/")) if path else [])


def status_below(root: Path, path: str) -> os.stat_result:
    """Like ``os.lstat``. Raises: OSError, with ELOOP if a folder in ``path`` is a link."""
    *folders, name = _names(path)
    with _enter(root, folders) as folder:
        return status_in(folder, name)


def _names(path: str) -> list[str]:
    names = path.split("/")
    if {"", ".", ".."}.intersection(names) or "\0" in path:
        raise FileNotFoundError(errno.ENOENT, os.strerror(errno.ENOENT))
    return names


if sys.platform == "win32":
    from sos.host.windows.windows_files import NO_FOLLOW, holding_name, is_legal_name, open_file

    _LONG = "\\\\?\\"  # Without this prefix, a file with a long path would seem to be missing.

    @contextmanager
    def _enter(root: Path, folders: list[str]) -> Iterator[str]:
        path = str(root)
        with ExitStack() as held:
            for folder in folders:
                path = _join(path, folder)
                held.enter_context(holding_name(path))
            yield path

    def _open_in(folder: str, name: str) -> int:
        return open_file(_join(folder, name), os.O_RDONLY | NO_FOLLOW)

    def status_in(folder: Folder, name: str) -> os.stat_result:
        """Like ``os.lstat``, for an entry of a folder from ``folder_below``."""
        assert isinstance(folder, str)
        return os.lstat(_join(folder, name))

    def _join(folder: str, name: str) -> str:
        if not is_legal_name(name):
            raise OSError(errno.EINVAL, f"Windows does not allow the name {name!r}")
        path = os.path.abspath(os.path.join(folder, name))
        if path.startswith(_LONG):
            return path
        return f"{_LONG}UNC{path[1:]}" if path.startswith("\\") else _LONG + path

else:

    @contextmanager
    def _enter(root: Path, folders: list[str]) -> Iterator[int]:
        descriptor = os.open(root, os.O_RDONLY | os.O_DIRECTORY)
        try:
            for folder in folders:
                parent = descriptor
                descriptor = _open_in(parent, folder, os.O_DIRECTORY)
                os.close(parent)
            yield descriptor
        finally:
            os.close(descriptor)

    @contextmanager
    def parent_below(root: Path, path: str) -> Iterator[tuple[int, str]]:
        """Yield the folder and the last name of ``path``, for a call with ``dir_fd``."""
        *folders, name = _names(path)
        with _enter(root, folders) as folder:
            yield folder, name

    def _open_in(folder: int, name: str, flags: int = os.O_NONBLOCK | os.O_NOCTTY) -> int:
        try:
            return os.open(name, os.O_RDONLY | os.O_NOFOLLOW | flags, dir_fd=folder)
        except OSError as error:
            if stat.S_ISLNK(status_in(folder, name).st_mode):
                raise OSError(errno.ELOOP, f"the symbolic link {name!r} is not followed") from error
            raise

    def status_in(folder: Folder, name: str) -> os.stat_result:
        """Like ``os.lstat``, for an entry of a folder from ``folder_below``."""
        assert isinstance(folder, int)
        return os.stat(name, dir_fd=folder, follow_symlinks=False)
