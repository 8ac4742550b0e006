"""The file calls that differ between Linux, macOS and Windows.

``posix_files`` documents each call, and ``windows_files`` gives it the same meaning on Windows. All
calls raise OSError. None of them anchors its path.
"""

import os
import sys
import unicodedata
from typing import Final

if sys.platform == "win32":
    from sos.host.windows import windows_access as _access
    from sos.host.windows import windows_files as _system
else:
    from sos.host.filesystem import posix_files as _access
    from sos.host.filesystem import posix_files as _system

NO_FOLLOW: Final = _system.NO_FOLLOW
NON_BLOCKING: Final = _system.NON_BLOCKING

open_file: Final = _system.open_file
open_directory: Final = _system.open_directory
pread: Final = _system.pread
pread_into: Final = _system.pread_into
pwrite: Final = _system.pwrite
sync: Final = _system.sync
sync_data: Final = _system.sync_data
sync_path: Final = _system.sync_path
replace: Final = _system.replace
unlink: Final = _system.unlink
make_directory: Final = _system.make_directory
open_for_lock: Final = _system.open_for_lock
lock: Final = _system.lock
unlock: Final = _system.unlock
space: Final = _system.space
path_problem: Final = _system.path_problem

access_advice: Final = _access.access_advice
current_user: Final = _access.current_user
owner_of: Final = _access.owner_of
protect_directory: Final = _access.protect_directory


def make_directories(path: str | os.PathLike[str]) -> None:
    """Create a private directory unless it exists. Missing parents get the default access."""
    parent = os.path.dirname(os.path.abspath(path))
    if not os.path.exists(parent):
        os.makedirs(parent, exist_ok=True)
    try:
        make_directory(path)
    except OSError:  # A read-only file system may report EROFS instead of EEXIST.
        if not os.path.isdir(path):
            raise


def comparable_path(path: str) -> str:
    """Resolve links. On macOS and Windows, also remove the differences that the system ignores."""
    real = os.path.normcase(os.path.realpath(path))
    return unicodedata.normalize("NFD", real).casefold() if sys.platform == "darwin" else real


if sys.platform == "win32":

    def allocated_bytes(status: os.stat_result) -> int:
        return status.st_size

    def changed_ns(status: os.stat_result) -> int:
        return status.st_mtime_ns  # ``st_ctime`` is the time of creation here.

else:

    def allocated_bytes(status: os.stat_result) -> int:
        return status.st_blocks * 512

    def changed_ns(status: os.stat_result) -> int:
        """A time that every write to the file changes."""
        return status.st_ctime_ns


def is_root() -> bool:
    return sys.platform != "win32" and os.geteuid() == 0


def is_own(path: str | os.PathLike[str]) -> bool:
    """Whether the path exists, and is known to belong to this process's user."""
    return sys.platform != "win32" and os.path.exists(path) and os.stat(path).st_uid == os.geteuid()


def set_owner(target: str | os.PathLike[str] | int, like: os.stat_result) -> None:
    """Under root, give a path or descriptor the owner of ``like``. A link is not followed."""
    if sys.platform != "win32" and is_root():
        os.chown(target, like.st_uid, like.st_gid, follow_symlinks=isinstance(target, int))


def drop_cache(fd: int) -> None:
    """On Linux, evict the file's clean pages from the cache, and start writing its dirty pages."""
    if sys.platform == "linux":
        os.posix_fadvise(fd, 0, 0, os.POSIX_FADV_DONTNEED)
