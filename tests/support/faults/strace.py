"""Failing and slow system calls of running processes, by ``strace --inject`` (faults.md 3.5).

Attaching needs root or the kernel's leave: tests that use it are marked ``needs("strace")``.
"""

from __future__ import annotations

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
_STOPPED_TIMES: Final = 5  # in a row


@dataclass(frozen=True, slots=True, kw_only=True)
class Injection:
    """``told``: what strace wrote so far."""

    told: Path

    def hits(self) -> int:
        """The calls that were spoiled."""
        text = self.told.read_text(errors="replace")
        return text.count("(INJECTED)") + text.count("(DELAYED)")


@contextmanager
def injected(pid: int, inject: str, *, path: Path | None = None) -> Iterator[Injection]:
    """``inject`` as of ``strace -e inject=...`` on all threads of ``pid`` meanwhile; ``path``: calls on this file alone."""
    calls = inject.partition(":")[0]
    only = [] if path is None else ["-P", str(path)]
    with tempfile.NamedTemporaryFile(prefix="strace-") as told:
        tracer = subprocess.Popen(
            [
                *("strace", "-f", "-qq", "-o", told.name, *only, "-e", f"trace={calls}"),
                *("-e", "signal=none", "-e", f"inject={inject}", "-p", str(pid)),
            ],
            stderr=subprocess.DEVNULL,
        )
        try:
            _wait_attached(pid, tracer)
            yield Injection(told=Path(told.name))
        finally:
            with _stopped(pid):
                if tracer.poll() is None:
                    tracer.send_signal(signal.SIGINT)  # detaches; the process goes on
                tracer.wait(timeout=10)


@contextmanager
def _stopped(pid: int) -> Iterator[None]:
    """No thread is in the middle of a call: one that is let go there is told that the call does not exist (ENOSYS)."""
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
    """Whether every thread is; one may also be for a moment, on its way into a call or out of it."""
    try:
        tasks = [
            (task / "stat").read_text().rpartition(")")[2].split()[0]
            for task in Path(f"/proc/{pid}/task").iterdir()
        ]
    except OSError:
        return True  # it ended
    return set(tasks) <= set("TtZ")


def _wait_attached(pid: int, tracer: subprocess.Popen[bytes]) -> None:
    """Until every thread is traced."""
    end = time.monotonic() + _ATTACH_S
    while not all(_is_traced(task) for task in Path(f"/proc/{pid}/task").iterdir()):
        if tracer.poll() is not None:
            raise Unreached(f"strace ended with {tracer.returncode}")
        if time.monotonic() >= end:
            raise Unreached(f"strace did not attach to {pid}")
        time.sleep(0.005)


def _is_traced(task: Path) -> bool:
    try:
        status = (task / "status").read_text()
    except OSError:
        return True  # a thread that ended
    return "TracerPid:\t0\n" not in status
