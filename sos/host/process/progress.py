"""Distinguishes a child process on a slow disk from one on a hung disk.

A child writes a zero byte for each step of its work, and then its answer. Its parent limits the
time between two steps, and not the total.
"""

import os
import re
import subprocess
import time
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from math import inf
from pathlib import Path
from typing import Final

_STEP: Final = b"\0"
_STEP_INTERVAL_S: Final = 0.1
_CHUNK_BYTES: Final = 4096


class ProgressSender:
    """The child's end of the pipe."""

    def __init__(self, descriptor: int) -> None:
        self._descriptor = descriptor
        self._sent_at = -inf

    def send(self) -> None:
        if (now := time.monotonic()) - self._sent_at >= _STEP_INTERVAL_S:
            self._sent_at = now
            os.write(self._descriptor, _STEP)


def receive_answer(read: Callable[[int], bytes], on_progress: Callable[[], object]) -> bytes:
    """Read the parent's end of the pipe until it closes, and return the text without steps."""
    answer = b""
    while chunk := read(_CHUNK_BYTES):
        answer += chunk.replace(_STEP, b"")
        on_progress()
    return answer


def run_while_progressing(
    command: Sequence[str], *, stall_s: float, on_progress: Callable[[], object]
) -> subprocess.CompletedProcess[bytes]:
    """Run a command that sends its steps to standard output. Raises: TimeoutError, OSError."""
    with (
        subprocess.Popen(  # noqa: S603 - our own interpreter
            command,
            bufsize=0,
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
        ) as child,
        ThreadPoolExecutor(2) as pool,  # Windows cannot poll a pipe.
    ):
        assert child.stdout is not None
        assert child.stderr is not None
        read = child.stdout.read
        try:
            errors = pool.submit(child.stderr.read)
            answer = receive_answer(
                lambda size: pool.submit(read, size).result(stall_s), on_progress
            )
            return subprocess.CompletedProcess(command, child.wait(), answer, errors.result())
        finally:
            child.kill()


def io_counters(pid: int) -> bytes:
    """Return a value that changes as a process does I/O, for a child that sends no steps.

    The value is empty if the system does not count. See proc_pid_io(5).
    """
    with suppress(OSError):
        return Path(f"/proc/{pid}/io").read_bytes()
    return b""


def written_bytes(pid: int) -> int:
    """Return how much a process has written to disks, or 0 if the system does not count."""
    found = re.search(rb"^write_bytes: (\d+)", io_counters(pid), re.MULTILINE)
    return int(found[1]) if found else 0
