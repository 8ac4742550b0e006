"""Tells whether the process that left a file has ended."""

import ctypes
import hashlib
import os
import socket
import sys
from contextlib import suppress
from pathlib import Path
from typing import Final

from msgspec import Struct

_SYNCHRONIZE: Final = 0x0010_0000
_ERROR_INVALID_PARAMETER: Final = 87  # Windows has no process with this id.
_START_TIME_FIELD: Final = 19  # proc_pid_stat(5), counted from the field after the command name


class ProcessIdentity(Struct, frozen=True):
    """Identifies a process, so that another one on the same machine can tell that it has ended.

    ``machine`` is a digest that is equal only where process ids have the same meaning.
    """

    machine: str
    pid: int
    start_ticks: int  # Distinguishes processes that had the same id. It is 0 outside Linux.

    def has_ended(self) -> bool:
        """Whether the process is known to have ended. False for a process on another machine."""
        if self.machine != _machine():
            return False
        if not _exists(self.pid):
            return True
        status = _stat_fields(str(self.pid))
        return bool(status) and (
            status[0] == b"Z" or int(status[_START_TIME_FIELD]) != self.start_ticks
        )


def this_process() -> ProcessIdentity:
    """The identity of the calling process."""
    status = _stat_fields("self")
    return ProcessIdentity(_machine(), os.getpid(), int(status[_START_TIME_FIELD]) if status else 0)


def _exists(pid: int) -> bool:
    if sys.platform == "win32":  # Signal 0 would be Ctrl-C.
        kernel = ctypes.WinDLL("kernel32", use_last_error=True)
        if not (handle := ctypes.c_void_p(kernel.OpenProcess(_SYNCHRONIZE, 0, pid))):
            return ctypes.get_last_error() != _ERROR_INVALID_PARAMETER
        is_running = bool(kernel.WaitForSingleObject(handle, 0))
        kernel.CloseHandle(handle)
        return is_running
    try:
        os.kill(pid, 0)
    except ProcessLookupError:
        return False
    except PermissionError:
        pass  # The process belongs to another user.
    return True


def _machine() -> str:
    scope = ""
    if sys.platform == "linux":
        with suppress(OSError):
            boot = Path("/proc/sys/kernel/random/boot_id").read_text()
            scope = boot + os.readlink("/proc/self/ns/pid")
    return hashlib.sha256(f"{socket.gethostname()!a} {scope}".encode()).hexdigest()[:16]


def _stat_fields(process: str) -> list[bytes]:
    """The fields of /proc/PROCESS/stat after the command name, or [] if it is unreadable."""
    if sys.platform != "linux":
        return []
    try:
        return Path(f"/proc/{process}/stat").read_bytes().rpartition(b")")[2].split()
    except OSError:
        return []
