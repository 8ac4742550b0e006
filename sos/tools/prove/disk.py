"""A small disk of its own for one directory, which can be filled to the last byte."""

from __future__ import annotations

import ctypes
import os
from pathlib import Path

_CLONE_NEWNS, _CLONE_NEWUSER = 0x0002_0000, 0x1000_0000
_MS_REC, _MS_PRIVATE = 0x4000, 0x4_0000
_MNT_DETACH = 2
_FILLER = "not-ours"


def enter_private_mounts() -> None:
    """From now on this process and its children see mounts that nobody else sees, and that end with them.

    Without root in a user namespace of its own: call it before there is a second thread. Raises: OSError.
    """
    user, group = os.getuid(), os.getgid()
    if _libc().unshare(_CLONE_NEWNS) != 0:
        _check(_libc().unshare(_CLONE_NEWNS | _CLONE_NEWUSER))
        Path("/proc/self/setgroups").write_text("deny")
        Path("/proc/self/uid_map").write_text(f"{user} {user} 1")
        Path("/proc/self/gid_map").write_text(f"{group} {group} 1")
    _check(_libc().mount(b"none", b"/", None, _MS_REC | _MS_PRIVATE, None))


def mount_small_disk(directory: Path, size_bytes: int) -> None:
    """A tmpfs at ``directory``. Raises: OSError."""
    options = f"size={size_bytes},mode=0700".encode()
    _check(_libc().mount(b"tmpfs", os.fsencode(directory), b"tmpfs", 0, options))


def unmount(directory: Path) -> None:
    """Raises: OSError."""
    _check(_libc().umount2(os.fsencode(directory), _MNT_DETACH))


def fill(directory: Path) -> None:
    """Leave no free byte: a foreign file takes them all."""
    with (directory / _FILLER).open("ab", buffering=0) as file:
        for size in (1 << 20, 1 << 12, 1):
            block = bytes(size)
            try:
                while True:
                    file.write(block)
            except OSError:
                continue


def is_full(directory: Path) -> bool:
    """Whether not even a byte can be written."""
    probe = directory / f"{_FILLER}-probe"
    try:
        probe.write_bytes(b"x")
    except OSError:
        return True
    finally:
        probe.unlink(missing_ok=True)
    return False


def free(directory: Path) -> None:
    """Give back what ``fill`` took, for good: a power cut right after it would bring the file back."""
    filler = directory / _FILLER
    if not filler.exists():
        return
    filler.unlink()
    descriptor = os.open(directory, os.O_RDONLY | os.O_DIRECTORY)
    try:
        os.fsync(descriptor)
    finally:
        os.close(descriptor)


def _libc() -> ctypes.CDLL:
    return ctypes.CDLL(None, use_errno=True)


def _check(result: int) -> None:
    if result != 0:
        number = ctypes.get_errno()
        raise OSError(number, os.strerror(number))
