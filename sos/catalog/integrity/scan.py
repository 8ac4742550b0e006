"""Runs a full ``probe`` in a child process.

Millions of records would block this interpreter, and damaged pages can crash LMDB with a signal.
"""

from __future__ import annotations

import asyncio
import os
import subprocess
from pathlib import Path
from typing import Final

from sos.base.errors import EXIT_DAMAGE, Corruption, Unavailable
from sos.host.anchor import anchored
from sos.host.files import open_directory
from sos.host.platform import can_supervise
from sos.host.process.child import child_command
from sos.host.process.signals import is_crash

_SCAN_S_MAX: Final = 3600.0


async def scan_copy(file: Path) -> None:
    """Verify a snapshot file. Raises: Corruption; Unavailable if the check was inconclusive."""
    await _scan("--copy", file)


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


async def _scan(kind: str, path: Path, *descriptors: int) -> None:
    command = child_command("sos.catalog.integrity.probe", kind, str(path), *map(str, descriptors))
    try:
        # The event loop of Windows cannot wait for a process, so a thread does.
        child = subprocess.Popen(  # noqa: S603, ASYNC220 - our own interpreter
            command, stdin=subprocess.DEVNULL, stderr=subprocess.PIPE, pass_fds=descriptors
        )
    except OSError as error:
        raise Unavailable(f"cannot start a process to check {path}: {error}") from error
    try:
        async with asyncio.timeout(_SCAN_S_MAX):
            _, reported = await asyncio.to_thread(child.communicate)
    except TimeoutError as error:
        raise Unavailable(f"{path} was not checked before the timeout") from error
    finally:
        if child.returncode is None:
            child.kill()
            await asyncio.to_thread(child.wait)
    if child.returncode != 0:
        lines = reported.decode(errors="replace").strip().splitlines()
        why = lines[-1] if lines else f"reading {path} ended with {child.returncode}"
        is_damage = child.returncode == EXIT_DAMAGE or is_crash(child.returncode)
        raise Corruption(why) if is_damage else Unavailable(why)
