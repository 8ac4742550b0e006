"""Runs a function in a fork that has no terminal and ends at a deadline."""

import os
import select
import signal
import sys
import time
from collections.abc import Callable
from contextlib import suppress
from typing import Final

_CHUNK_BYTES: Final = 65536
_END: Final = b"\0"  # Follows a complete result.
_ORPHAN_S: Final = 0.5  # After the deadline, the child ends itself if its parent was killed.


def call_silently(work: Callable[[], bytes], deadline_s: float) -> bytes:
    """Return the result of ``work``, or b"" if it raises or ``time.monotonic`` passes the deadline.

    ``work`` and the programs that it starts cannot print or prompt, and are killed before this
    returns. The caller must have no other thread. Windows cannot fork, and always gets b"".
    """
    if sys.platform == "win32":
        return b""
    reading, writing = os.pipe()
    with open(reading, "rb", buffering=0) as pipe:
        try:
            if (pid := os.fork()) == 0:
                try:
                    _detach(deadline_s + _ORPHAN_S)
                    with open(writing, "wb", closefd=False) as result:
                        result.write(work() + _END)
                    os.close(writing)
                finally:
                    _kill(os.getpid())
                    os._exit(1)
        finally:
            os.close(writing)
        try:
            output = _read_all(pipe.fileno(), deadline_s)
        finally:
            os.kill(pid, signal.SIGKILL)  # The child may not have its own group yet.
            _kill(pid)
            os.waitpid(pid, 0)
    return output.removesuffix(_END) if output.endswith(_END) else b""


def _detach(end_s: float) -> None:
    if sys.platform == "win32":
        raise AssertionError("Windows cannot fork")
    os.setsid()
    nothing = os.open(os.devnull, os.O_RDWR)
    for stream in range(3):
        os.dup2(nothing, stream)
    signal.signal(signal.SIGALRM, lambda *_: _kill(os.getpid()))
    signal.setitimer(signal.ITIMER_REAL, max(end_s - time.monotonic(), _ORPHAN_S))


def _kill(group: int) -> None:
    if sys.platform == "win32":
        raise AssertionError("Windows cannot fork")
    with suppress(OSError):  # The group does not exist yet, or has no live process.
        os.killpg(group, signal.SIGKILL)


def _read_all(pipe: int, deadline_s: float) -> bytes:
    """Read to the end of the pipe, or return b"" at the deadline."""
    output = b""
    while (left_s := deadline_s - time.monotonic()) > 0 and select.select([pipe], [], [], left_s)[
        0
    ]:
        if not (chunk := os.read(pipe, _CHUNK_BYTES)):
            return output
        output += chunk
    return b""
