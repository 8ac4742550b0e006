"""Opens and reads files from the kernel's caches only, so that an event loop may do it.

A call that would need the disk raises OSError.
"""

import ctypes
import errno
import mmap
import os
import struct
import sys
from collections.abc import Callable
from typing import Final

from sos.host.storage.disk import SystemDisk, SystemFile
from sos.host.storage.nowait_read import has_nowait_reads

_OPENAT2: Final = 437
_CACHESTAT: Final = 451
_AT_FDCWD: Final = -100
_RESOLVE_CACHED: Final = 0x20
_PageCounts: Final = ctypes.c_uint64 * 5  # struct cachestat, which starts with the cached pages
_LOCAL_TYPES: Final = (0xEF53, 0x58465342, 0x9123683E)  # statfs(2): ext4, XFS, Btrfs
_syscall: Callable[..., int]
_open_syscall: Callable[..., int]
_OPEN_HOW: bytes
_OPEN_HOW_BYTES: Final = ctypes.c_size_t(struct.calcsize("3Q"))
if sys.platform == "linux":
    _syscall = ctypes.PyDLL(None).syscall  # These calls never wait, so they keep the GIL.
    # The path of another drive may lead to a new mount, where an open must stall only its thread.
    _open_syscall = ctypes.CDLL(None).syscall
    # Updating the access time could wait for the file system's journal.
    _FLAGS: Final = os.O_RDONLY | os.O_CLOEXEC | os.O_NONBLOCK | getattr(os, "O_NOATIME", 0)
    _OPEN_HOW = struct.pack("3Q", _FLAGS, 0, _RESOLVE_CACHED)


def cached_read_obstacle(directory: str) -> str | None:
    """Return why ``CachedDisk`` cannot serve ``directory``, or None. This call may block."""
    if sys.platform != "linux":
        return "only Linux offers such reads"
    if not has_nowait_reads():
        return "the C library lacks preadv2"
    libc = ctypes.CDLL(None, use_errno=True)
    status = (ctypes.c_ulong * 32)()  # struct statfs, which starts with the type
    if libc.statfs(os.fsencode(directory), status) != 0 or status[0] not in _LOCAL_TYPES:
        # NFS and FUSE ask their server on each open, even if the name is cached.
        return "the file system is not ext4, XFS or Btrfs"
    how = struct.pack("3Q", os.O_PATH | os.O_CLOEXEC, 0, _RESOLVE_CACHED)
    if (fd := libc.syscall(_OPENAT2, _AT_FDCWD, b"/", how, _OPEN_HOW_BYTES)) >= 0:
        os.close(fd)
    elif (code := ctypes.get_errno()) in (errno.ENOSYS, errno.EPERM, errno.EACCES, errno.EINVAL):
        return (
            f"openat2 fails with {errno.errorcode[code]}: Linux is older than 5.12, or a seccomp "
            "filter blocks the call, as systemd's RestrictSUIDSGID=yes does"
        )
    return None


class CachedDisk(SystemDisk):
    """A disk whose ``open`` succeeds only if the whole path is in the dentry cache."""

    def open(self, path: str, *, writable: bool = False) -> SystemFile:
        assert not writable
        fd = _open_syscall(_OPENAT2, _AT_FDCWD, os.fsencode(path), _OPEN_HOW, _OPEN_HOW_BYTES)
        if fd < 0:
            raise BlockingIOError(errno.EAGAIN, "the name is not cached")
        return CachedFile(fd, path)


class CachedFile(SystemFile):
    """A file whose reads succeed only if all requested bytes are in the page cache."""

    __slots__ = ()

    def pread(self, count: int, offset: int) -> bytes:
        buffer = memoryview(bytearray(count))
        self.pread_into(buffer, offset)
        return bytes(buffer)

    def pread_into(self, buffer: memoryview, offset: int) -> int:
        if self._lacks_pages(len(buffer), offset) or not self.pread_cached(buffer, offset):
            raise BlockingIOError(errno.EAGAIN, "the data is not cached")
        return len(buffer)

    def _lacks_pages(self, count: int, offset: int) -> bool:
        """A miss under ``RWF_NOWAIT`` may start read-ahead, which waits for a full disk queue."""
        counts = _PageCounts()
        if _syscall(_CACHESTAT, self._fd, struct.pack("2Q", offset, count), counts, 0) < 0:
            return False  # The call needs Linux 6.5.
        return bool(counts[0] * mmap.PAGESIZE < offset % mmap.PAGESIZE + count)
