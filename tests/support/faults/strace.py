"""Makes system calls of a running process fail or stall, using ``strace --inject``.

Attaching needs root or ptrace permission, so tests that use this are marked ``needs("strace")``.
"""

import os
import signal
import subprocess
import tempfile
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from tests.support.unreached import Unreached

_ATTACH_S: Final = 10.0
_STOPPED_TIMES: Final = 5  # The number of consecutive polls that must find the process stopped.


@dataclass(frozen=True, slots=True, kw_only=True)
class Injection:
    """An active injection. ``trace`` is strace's output file."""

    trace: Path

    def hits(self) -> int:
        """Return the number of calls that were failed or delayed."""
        text = self.trace.read_text(errors="replace")
        return text.count("(INJECTED)") + text.count("(DELAYED)")


def only_path(data: Path, name: str) -> list[str]:
    """Return the flags that select a node's file, also through the descriptor of its directory."""
    anchored = [f"/proc/self/fd/{number}/{name}" for number in range(3, 32) if name]
    return [word for path in (str(data / name), *anchored) for word in ("-P", path)]


def with_damaged_inodes(*paths: Path) -> tuple[str, ...]:
    """Return a command prefix under which every call that names one of ``paths`` fails with EIO.

    A path may lie up to three levels below its node's data directory.
    """
    only = [
        word
        for path in paths
        for data in (path.parent, path.parents[1], path.parents[2])
        for word in only_path(data, str(path.relative_to(data)))
    ]
    rule = ("-e", "trace=%file", "-e", "inject=%file:error=EIO")
    return ("strace", "-D", "-f", "-qq", "--seccomp-bpf", "-o", os.devnull, *only, *rule)


@contextmanager
def injected(pid: int, inject: str, *, path: Path | None = None) -> Iterator[Injection]:
    """Apply ``strace -e inject=INJECT`` to all threads of ``pid`` within the block.

    ``path`` restricts the injection to calls on that file.
    """
    calls = inject.partition(":")[0]
    only = [] if path is None else ["-P", str(path)]
    with tempfile.NamedTemporaryFile(prefix="strace-") as trace:
        tracer = subprocess.Popen(
            [
                *("strace", "-f", "-qq", "-o", trace.name, *only, "-e", f"trace={calls}"),
                *("-e", "signal=none", "-e", f"inject={inject}", "-p", str(pid)),
            ],
            stderr=subprocess.DEVNULL,
        )
        try:
            _wait_attached(pid, tracer)
            yield Injection(trace=Path(trace.name))
        finally:
            with _stopped(pid):
                if tracer.poll() is None:
                    tracer.send_signal(signal.SIGINT)  # strace detaches and the process continues.
                tracer.wait(timeout=10)


@contextmanager
def _stopped(pid: int) -> Iterator[None]:
    """Stop the process within the block, so that no thread is inside a system call.

    A call that strace detaches from midway would fail with ENOSYS.
    """
    try:
        os.kill(pid, signal.SIGSTOP)
    except ProcessLookupError:
        yield
        return
    try:
        end, times = time.monotonic() + _ATTACH_S, 0
        while times < _STOPPED_TIMES and time.monotonic() < end:
            times = times + 1 if _is_stopped(pid) else 0
            time.sleep(0.002)
        yield
    finally:
        with suppress(ProcessLookupError):
            os.kill(pid, signal.SIGCONT)


def _is_stopped(pid: int) -> bool:
    """Return whether all threads are stopped. Tracing also stops them briefly around each call."""
    try:
        tasks = [
            (task / "stat").read_text().rpartition(")")[2].split()[0]
            for task in Path(f"/proc/{pid}/task").iterdir()
        ]
    except OSError:
        return True  # The process has exited.
    return set(tasks) <= set("TtZ")


def _wait_attached(pid: int, tracer: subprocess.Popen[bytes]) -> None:
    """Wait until every thread is traced."""
    end = time.monotonic() + _ATTACH_S
    while not all(_is_traced(task) for task in Path(f"/proc/{pid}/task").iterdir()):
        if tracer.poll() is not None:
            raise Unreached(f"strace exited with {tracer.returncode}")
        if time.monotonic() >= end:
            raise Unreached(f"strace did not attach to {pid}")
        time.sleep(0.005)


def _is_traced(task: Path) -> bool:
    try:
        status = (task / "status").read_text()
    except OSError:
        return True  # The thread has exited.
    return "TracerPid:\t0\n" not in status
