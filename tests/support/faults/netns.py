"""Network namespaces without names: each is held by a descriptor, so the kernel removes it with the process that made it.

A thread can step into one (``entered``): the sockets, threads and processes that it makes there belong to it.
Needs root, and iproute2 for what ``run`` is asked to do.
"""

from __future__ import annotations

import ctypes
import os
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final

_CLONE_NEWNET: Final = 0x4000_0000
_OWN: Final = "/proc/thread-self/ns/net"
_LIBC: Final = ctypes.CDLL(None, use_errno=True)


class NetworkNamespace:
    """A network of its own, with loopback up."""

    def __init__(self) -> None:
        home = os.open(_OWN, os.O_RDONLY | os.O_CLOEXEC)
        try:
            _call(_LIBC.unshare(_CLONE_NEWNET), "unshare")
            try:
                self._descriptor = os.open(_OWN, os.O_RDONLY | os.O_CLOEXEC)
            finally:
                _call(_LIBC.setns(home, _CLONE_NEWNET), "setns")
        finally:
            os.close(home)
        self.run("ip", "link", "set", "lo", "up")

    @property
    def path(self) -> str:
        """A file that names it, for commands, as long as it is open here."""
        return f"/proc/{os.getpid()}/fd/{self._descriptor}"

    @property
    def prefix(self) -> tuple[str, ...]:
        """In front of a command: runs it inside, as the same process."""
        return ("nsenter", f"--net={self.path}")

    @contextmanager
    def entered(self) -> Iterator[None]:
        """This thread is inside meanwhile, and so is what it starts."""
        home = os.open(_OWN, os.O_RDONLY | os.O_CLOEXEC)
        try:
            _call(_LIBC.setns(self._descriptor, _CLONE_NEWNET), "setns")
            try:
                yield
            finally:
                _call(_LIBC.setns(home, _CLONE_NEWNET), "setns")
        finally:
            os.close(home)

    def run(self, *command: str, stdin: str | None = None) -> str:
        """What ``command`` prints when it runs inside. Raises: OSError with what it complained about."""
        with self.entered():
            done = subprocess.run(command, input=stdin, capture_output=True, text=True)
        if done.returncode != 0:
            raise OSError(f"{' '.join(command)}: {done.stderr.strip() or done.returncode}")
        return done.stdout

    def close(self) -> None:
        """Let go of it; it ends with the last process inside."""
        os.close(self._descriptor)


def _call(result: int, name: str) -> None:
    if result != 0:
        number = ctypes.get_errno()
        raise OSError(number, f"{name}: {os.strerror(number)}")
