"""Anonymous network namespaces.

Only a descriptor keeps a namespace alive, so the kernel removes it when its creator exits. A thread
can enter a namespace with ``entered``; the sockets, threads and processes that it then creates
belong to the namespace. This needs root, and iproute2 for the commands given to ``run``.
"""

import ctypes
import os
import subprocess
from collections.abc import Iterator
from contextlib import AbstractContextManager, contextmanager
from typing import Final

_CLONE_NEWNET: Final = 0x4000_0000
_OWN: Final = "/proc/thread-self/ns/net"
_LIBC: Final = ctypes.CDLL(None, use_errno=True)


@contextmanager
def entered(namespace: int) -> Iterator[None]:
    """Move the current thread, and whatever it starts, into an open namespace for the block."""
    home = os.open(_OWN, os.O_RDONLY | os.O_CLOEXEC)
    try:
        _call(_LIBC.setns(namespace, _CLONE_NEWNET), "setns")
        try:
            yield
        finally:
            _call(_LIBC.setns(home, _CLONE_NEWNET), "setns")
    finally:
        os.close(home)


class NetworkNamespace:
    """A new network namespace with its loopback interface up."""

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
        """A path by which commands can refer to the namespace until it is closed."""
        return f"/proc/{os.getpid()}/fd/{self._descriptor}"

    @property
    def prefix(self) -> tuple[str, ...]:
        """A command prefix that runs the command in the namespace without forking."""
        return ("nsenter", f"--net={self.path}")

    def entered(self) -> AbstractContextManager[None]:
        return entered(self._descriptor)

    def run(self, *command: str, stdin: str | None = None) -> str:
        """Run ``command`` in the namespace and return its output. Raises OSError if it fails."""
        with self.entered():
            done = subprocess.run(command, input=stdin, capture_output=True, text=True)
        if done.returncode != 0:
            raise OSError(f"{' '.join(command)}: {done.stderr.strip() or done.returncode}")
        return done.stdout

    def close(self) -> None:
        """Release the namespace. The kernel removes it when its last process exits."""
        os.close(self._descriptor)


def _call(result: int, name: str) -> None:
    if result != 0:
        number = ctypes.get_errno()
        raise OSError(number, f"{name}: {os.strerror(number)}")
