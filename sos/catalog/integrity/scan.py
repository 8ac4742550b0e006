"""Runs a full ``probe`` in a child process.

Millions of records would block this interpreter, and damaged pages can crash LMDB with a signal.
"""

import asyncio
import os
import subprocess
import time
from collections.abc import Callable
from pathlib import Path
from typing import Final

from sos.base.errors import EXIT_DAMAGE, Corruption, Unavailable
from sos.base.timing.progress_deadline import STALL_S_MAX, ProgressDeadline
from sos.host.filesystem.anchor import anchored
from sos.host.filesystem.files import open_directory
from sos.host.platform import can_supervise
from sos.host.process.child import child_command
from sos.host.process.progress import receive_answer
from sos.host.process.signals import is_crash

_POLL_S: Final = 1.0


async def scan_copy(file: Path, on_progress: Callable[[], object]) -> None:
    """Verify a snapshot file. Raises: Corruption; Unavailable if the check was inconclusive."""
    await _scan("--copy", file, on_progress=on_progress)


async def scan_running(directory: Path) -> None:
    """Verify a live catalog. Its writer cannot reuse pages meanwhile.

    Raises: Corruption; Unavailable if the check was inconclusive.
    """
    if not can_supervise():  # Only Linux anchors its paths.
        await _scan("--running", directory)
        return
    try:
        descriptor = open_directory(anchored(directory))  # A reader writes to the lock file.
    except OSError as error:
        raise Unavailable(f"cannot check {directory}: {error.strerror}") from error
    try:
        await _scan("--running", directory, descriptor)
    finally:
        os.close(descriptor)


async def _scan(
    kind: str, path: Path, *descriptors: int, on_progress: Callable[[], object] = lambda: None
) -> None:
    command = child_command("sos.catalog.integrity.probe", kind, str(path), *map(str, descriptors))
    try:
        # The event loop of Windows cannot wait for a process, so a thread does.
        child = subprocess.Popen(  # noqa: S603, ASYNC220 - our own interpreter
            command,
            bufsize=0,
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            pass_fds=descriptors,
        )
    except OSError as error:
        raise Unavailable(f"cannot start a process to check {path}: {error}") from error
    try:
        reported = await _output_of(child, on_progress)
    except TimeoutError as error:
        raise Unavailable(f"the check of {path} has stalled: see `dmesg`") from error
    finally:
        if child.returncode is None:
            child.kill()
            await asyncio.to_thread(child.wait)
    if child.returncode != 0:
        lines = reported.decode(errors="replace").strip().splitlines()
        why = lines[-1] if lines else f"reading {path} ended with {child.returncode}"
        is_damage = child.returncode == EXIT_DAMAGE or is_crash(child.returncode)
        raise Corruption(why) if is_damage else Unavailable(why)


async def _output_of(child: subprocess.Popen[bytes], on_progress: Callable[[], object]) -> bytes:
    """Return the child's output. Raises: TimeoutError if the child stops reporting progress."""
    steps = 0

    def count_step() -> None:
        nonlocal steps
        steps += 1

    def receive() -> bytes:
        assert child.stdout is not None
        with child:
            return receive_answer(child.stdout.read, count_step)

    deadline = ProgressDeadline(time.monotonic(), STALL_S_MAX)
    output = asyncio.get_running_loop().run_in_executor(None, receive)
    while not deadline.has_expired(time.monotonic(), steps):
        steps_before = steps
        await asyncio.wait([output], timeout=_POLL_S)
        if output.done():
            return output.result()
        if steps != steps_before:
            on_progress()
    raise TimeoutError
