"""Identifies a process, so that another one on the same machine can tell that it has ended."""

from __future__ import annotations

import hashlib
import os
import socket
from dataclasses import dataclass
from pathlib import Path
from typing import Final

_START_TIME_FIELD: Final = 19  # proc_pid_stat(5), counted from the field after the command name


@dataclass(frozen=True, slots=True)
class ProcessIdentity:
    """``machine`` is a digest that is equal only where process ids have the same meaning."""

    machine: str
    pid: int
    start_ticks: int  # Distinguishes processes that had the same id. It is 0 outside Linux.

    def has_ended(self) -> bool:
        """Whether the process is known to have ended. False for a process on another machine."""
        if os.name != "posix" or self.machine != _machine():
            return False
        try:
            os.kill(self.pid, 0)
        except ProcessLookupError:
            return True
        except PermissionError:
            pass  # The process belongs to another user.
        status = _status(str(self.pid))
        return bool(status) and (
            status[0] == b"Z" or int(status[_START_TIME_FIELD]) != self.start_ticks
        )


def this_process() -> ProcessIdentity:
    """The identity of the calling process."""
    status = _status("self")
    return ProcessIdentity(_machine(), os.getpid(), int(status[_START_TIME_FIELD]) if status else 0)


def _machine() -> str:
    try:
        boot = Path("/proc/sys/kernel/random/boot_id").read_text()
        scope = boot + os.readlink("/proc/self/ns/pid")
    except OSError:
        scope = ""
    return hashlib.sha256(f"{socket.gethostname()!a} {scope}".encode()).hexdigest()[:16]


def _status(process: str) -> list[bytes]:
    try:
        return Path(f"/proc/{process}/stat").read_bytes().rpartition(b")")[2].split()
    except OSError:
        return []
