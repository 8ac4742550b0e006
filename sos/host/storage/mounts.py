"""Mounts a small tmpfs in a private namespace, to simulate a full disk on Linux."""

import ctypes
import os
import sys
from pathlib import Path

_CLONE_NEWNS = 0x0002_0000
_CLONE_NEWUSER = 0x1000_0000
_MS_REC = 0x4000
_MS_PRIVATE = 0x4_0000
_MNT_DETACH = 2


def enter_private_mounts() -> None:
    """Enter a private mount namespace, whose mounts end with this process and its children.

    Without root privileges this also enters a user namespace, so call it before a second thread
    starts. Raises: OSError.
    """
    if sys.platform != "linux":
        raise OSError("only Linux has mount namespaces")
    user = os.getuid()
    group = os.getgid()
    if _libc().unshare(_CLONE_NEWNS) != 0:
        _check(_libc().unshare(_CLONE_NEWNS | _CLONE_NEWUSER))
        Path("/proc/self/setgroups").write_text("deny")
        Path("/proc/self/uid_map").write_text(f"{user} {user} 1")
        Path("/proc/self/gid_map").write_text(f"{group} {group} 1")
    _check(_libc().mount(b"none", b"/", None, _MS_REC | _MS_PRIVATE, None))


def mount_small_disk(directory: Path, size_bytes: int) -> None:
    """Mount a tmpfs on ``directory``. Raises: OSError."""
    options = f"size={size_bytes},mode=0700".encode()
    _check(_libc().mount(b"tmpfs", os.fsencode(directory), b"tmpfs", 0, options))


def unmount(directory: Path) -> None:
    """Detach the mount on ``directory``. Raises: OSError."""
    _check(_libc().umount2(os.fsencode(directory), _MNT_DETACH))


def _libc() -> ctypes.CDLL:
    return ctypes.CDLL(None, use_errno=True)


def _check(result: int) -> None:
    if result != 0:
        number = ctypes.get_errno()
        raise OSError(number, os.strerror(number))
