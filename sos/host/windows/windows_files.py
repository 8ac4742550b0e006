"""The calls of ``filesystem.files`` on Windows. ``posix_files`` documents their meaning."""

import ctypes
import errno
import msvcrt
import os
import re
import shutil
import stat
import struct
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from ctypes import byref
from ctypes.wintypes import BOOLEAN, DWORD, HANDLE, LPVOID, LPWSTR
from pathlib import PurePath
from typing import Final

from sos.host.storage.disk_interface import Space

assert sys.platform == "win32"

from sos.host.windows.windows_access import private_attributes  # noqa: E402
from sos.host.windows.windows_api import check, declare  # noqa: E402

NO_FOLLOW: Final = 1 << 30  # The C library does not use this bit.
NON_BLOCKING: Final = 0  # A directory cannot contain a pipe.

_READ = 0x80000000
_WRITE = 0x40000000
_DELETE = 0x10000
_APPEND = 4
_ACCESS: Final = {os.O_RDONLY: _READ, os.O_WRONLY: _WRITE, os.O_RDWR: _READ | _WRITE}
_SHARE_DATA = 3
_SHARE_ALL = 7
_CREATE_NEW, _CREATE_ALWAYS, _OPEN_EXISTING, _OPEN_ALWAYS, _TRUNCATE_EXISTING = range(1, 6)
_WRITE_THROUGH = 0x80000000
_BACKUP_SEMANTICS = 0x2000000
_OPEN_REPARSE_POINT = 0x200000
_INVALID_FUNCTION = 1
_ACCESS_DENIED = 5
_SHARING_VIOLATION = 32
_HANDLE_EOF = 38
_REPLACE_EXISTING = 1
_RENAME_POSIX_SEMANTICS = 2
_MOVE_WRITE_THROUGH = 8
_FILE_RENAME_INFO_EX: Final = 22
_LOCK_FAIL_IMMEDIATELY = 1
_LOCK_EXCLUSIVE = 2
_LOCKED_OFFSET: Final = 1 << 62  # A lock also blocks reads, so it lies beyond all content.
_NAME_SURROGATE: Final = 0x20000000  # The reparse tags of symbolic links and junctions have it.
_TRANSFER_BYTES_MAX: Final = 1 << 30
_RETRY_PAUSES_S: Final = tuple(0.001 * 2**step for step in range(11))
_PATH_LENGTH_MAX: Final = 259
_ILLEGAL_NAME: Final = re.compile(
    r'[<>:"|?*\\\x00-\x1f]|[. ]$|^(CON(IN\$|OUT\$)?|PRN|AUX|NUL|(COM|LPT)[1-9]) *(\.|$)', re.I
)

_Path = str | os.PathLike[str]

_create = declare(
    "kernel32.CreateFileW", LPWSTR, DWORD, DWORD, LPVOID, DWORD, DWORD, HANDLE, result=HANDLE
)
_close = declare("kernel32.CloseHandle", HANDLE)
_read = declare("kernel32.ReadFile", HANDLE, LPVOID, DWORD, LPVOID, LPVOID)
_write = declare("kernel32.WriteFile", HANDLE, LPVOID, DWORD, LPVOID, LPVOID)
_flush = declare("kernel32.FlushFileBuffers", HANDLE)
_move = declare("kernel32.MoveFileExW", LPWSTR, LPWSTR, DWORD)
_set_information = declare("kernel32.SetFileInformationByHandle", HANDLE, DWORD, LPVOID, DWORD)
_create_directory = declare("kernel32.CreateDirectoryW", LPWSTR, LPVOID)
_lock = declare("kernel32.LockFileEx", HANDLE, DWORD, DWORD, DWORD, DWORD, LPVOID)
_unlock = declare("kernel32.UnlockFileEx", HANDLE, DWORD, DWORD, DWORD, LPVOID)


def open_file(path: _Path, flags: int, mode: int = 0o600) -> int:
    if flags & NO_FOLLOW:
        # _OPEN_REPARSE_POINT would also bypass the drivers of deduplicated and cloud files.
        with suppress(FileNotFoundError), holding_name(path):
            return open_file(path, flags & ~NO_FOLLOW, mode)
        flags |= os.O_EXCL
    if not flags & os.O_CREAT:
        how = _TRUNCATE_EXISTING if flags & os.O_TRUNC else _OPEN_EXISTING
    elif flags & os.O_EXCL:
        how = _CREATE_NEW
    else:
        how = _CREATE_ALWAYS if flags & os.O_TRUNC else _OPEN_ALWAYS
    access = _ACCESS[flags & (os.O_WRONLY | os.O_RDWR)]
    security = private_attributes() if flags & os.O_CREAT and not mode & 0o077 else None
    try:
        handle = _retry(lambda: _open(path, access, how=how, security=security), _SHARING_VIOLATION)
    except PermissionError as error:
        if os.path.isdir(path):
            raise OSError(errno.EISDIR, os.strerror(errno.EISDIR), os.fspath(path)) from error
        raise
    return _descriptor(handle, flags & os.O_APPEND)


def open_directory(path: _Path) -> int:
    # A flush needs some right to write, and users have only this one on the root of a drive.
    return _descriptor(_open(path, _APPEND, _BACKUP_SEMANTICS))


@contextmanager
def holding_name(path: _Path) -> Iterator[None]:
    """Keep ``path`` from being renamed or removed. Raises: OSError, with ELOOP for a link."""
    handle = _open(path, _READ, _BACKUP_SEMANTICS | _OPEN_REPARSE_POINT, share=_SHARE_DATA)
    try:
        if os.lstat(path).st_reparse_tag & _NAME_SURROGATE:
            raise OSError(errno.ELOOP, f"the link {os.path.basename(path)!r} is not followed")
        yield
    finally:
        _close(handle)


def pread(fd: int, count: int, offset: int) -> bytes:
    buffer = memoryview(bytearray(count))
    return bytes(buffer[: pread_into(fd, buffer, offset)])


def pread_into(fd: int, buffer: memoryview, offset: int) -> int:
    count = min(len(buffer), _TRANSFER_BYTES_MAX)
    done = DWORD()
    if count:
        start = byref(ctypes.c_char.from_buffer(buffer))
        is_read = _read(msvcrt.get_osfhandle(fd), start, count, byref(done), _at(offset))
        check(is_read or ctypes.get_last_error() == _HANDLE_EOF)
    return done.value


def pwrite(fd: int, data: bytes | bytearray | memoryview, offset: int) -> int:
    piece = bytes(data[:_TRANSFER_BYTES_MAX])
    done = DWORD()
    check(_write(msvcrt.get_osfhandle(fd), piece, len(piece), byref(done), _at(offset)))
    return done.value


def sync(fd: int) -> None:
    if not _flush(msvcrt.get_osfhandle(fd)):
        code = ctypes.get_last_error()  # A network share has no flush for directories.
        check(code == _INVALID_FUNCTION and stat.S_ISDIR(os.fstat(fd).st_mode), code=code)


sync_data = sync


def sync_path(path: _Path) -> None:
    fd = open_directory(path) if os.path.isdir(path) else open_file(path, os.O_WRONLY)
    try:
        sync(fd)
    finally:
        os.close(fd)


def replace(old: _Path, new: _Path) -> None:
    def attempt() -> None:
        if not _move(os.fspath(old), os.fspath(new), _REPLACE_EXISTING | _MOVE_WRITE_THROUGH):
            code = ctypes.get_last_error()
            check(code == _ACCESS_DENIED and _replace_open_file(old, new), old, code)

    _retry(attempt, _ACCESS_DENIED, _SHARING_VIOLATION)


def _replace_open_file(old: _Path, new: _Path) -> bool:
    """NTFS can do this since Windows 10. Elsewhere, ``replace`` waits until the file is closed."""
    name = os.path.abspath(new).encode("utf-16-le", "surrogatepass")
    header = struct.pack("LPL", _REPLACE_EXISTING | _RENAME_POSIX_SEMANTICS, 0, len(name))
    request = ctypes.create_string_buffer(header + name + bytes(4))
    handle = _open(old, _DELETE, _BACKUP_SEMANTICS | _OPEN_REPARSE_POINT | _WRITE_THROUGH)
    try:
        return bool(_set_information(handle, _FILE_RENAME_INFO_EX, request, len(request)))
    finally:
        _close(handle)


def unlink(path: _Path) -> None:
    _retry(lambda: os.unlink(path), _SHARING_VIOLATION)


def make_directory(path: _Path) -> None:
    check(_create_directory(os.fspath(path), private_attributes()), path)


def open_for_lock(path: _Path, *, may_write: bool = True) -> int:
    if os.path.isdir(path):
        return open_file(os.path.join(path, ".lock"), os.O_CREAT if may_write else os.O_RDONLY)
    return open_file(path, os.O_RDONLY)


def lock(fd: int, *, wait: bool = False) -> None:
    flags = _LOCK_EXCLUSIVE if wait else _LOCK_EXCLUSIVE | _LOCK_FAIL_IMMEDIATELY
    check(_lock(msvcrt.get_osfhandle(fd), flags, 0, 1, 0, _at(_LOCKED_OFFSET)))


def unlock(fd: int) -> None:
    check(_unlock(msvcrt.get_osfhandle(fd), 0, 1, 0, _at(_LOCKED_OFFSET)))


def space(path: _Path) -> Space:
    total, _, free = shutil.disk_usage(path)
    return Space(total_bytes=total, free_bytes=free)


def is_legal_name(name: str) -> bool:
    """Whether ``name`` means a file of exactly that name, and not a device, stream or path."""
    return not _ILLEGAL_NAME.search(name)


def path_problem(path: str, inner_length: int) -> str:
    for name in PurePath(path).parts[1:]:
        if not is_legal_name(name):
            return f"contains {name!r}, which Windows does not allow as a name: choose another"
    if path.startswith(("\\\\?\\", "\\\\.\\")):  # Windows would not convert the slashes below it.
        return "is a device path: give a directory that starts with a drive letter"
    if len(path) <= (limit := _PATH_LENGTH_MAX - inner_length):
        return ""
    with suppress(AttributeError):  # The call came with the setting.
        if declare("ntdll.RtlAreLongPathsEnabled", result=BOOLEAN)():
            return ""
    return f"has over {limit} characters: shorten it, or turn on LongPathsEnabled in Windows"


def _open(
    path: _Path,
    access: int,
    flags: int = 0,
    *,
    how: int = _OPEN_EXISTING,
    share: int = _SHARE_ALL,
    security: bytes | None = None,
) -> int:
    if "\0" in os.fspath(path):  # Windows would ignore the rest.
        raise ValueError("embedded null character")
    handle: int = _create(os.fspath(path), access, share, security, how, flags, None)
    check(handle != HANDLE(-1).value, path)
    return handle


def _descriptor(handle: int, flags: int = 0) -> int:
    try:
        return msvcrt.open_osfhandle(
            handle, flags | os.O_NOINHERIT
        )  # Without O_TEXT, it is binary.
    except OSError:
        _close(handle)
        raise


def _at(offset: int) -> ctypes.Array[ctypes.c_char]:
    """An OVERLAPPED structure, which gives one call its own position in the file."""
    return ctypes.create_string_buffer(struct.pack("PPQP", 0, 0, offset, 0))


def _retry[T](call: Callable[[], T], *codes: int) -> T:
    """Repeat a call for 2 s, because virus scanners and indexers hold new files for a moment."""
    for pause_s in _RETRY_PAUSES_S:
        try:
            return call()
        except OSError as error:
            if error.winerror not in codes:
                raise
        time.sleep(pause_s)
    return call()
