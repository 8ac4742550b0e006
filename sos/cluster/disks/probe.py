"""Tests whether a blob disk is present and works, without ever blocking the core."""

from __future__ import annotations

import asyncio
import os
import threading
from collections.abc import Callable
from concurrent.futures import Future
from contextlib import suppress
from typing import Final, TypeVar

from sos.base.errors import Corruption, FatalStop, Shortage, is_shortage
from sos.base.limits import BLOB_RESERVE_BYTES
from sos.blob.disks.record import Marker, read_marker
from sos.blob.store.layout import PINS, prepare_directories
from sos.cluster.disks.enrolment import describe, other_owner
from sos.host.disk import FILE_MODE, free_bytes
from sos.host.disk_usage import DiskState, DiskUsage
from sos.host.io_errors import is_no_space

_T = TypeVar("_T")
_RESERVE_SHARE: Final = 32  # A small disk reserves this share of its size.


def in_thread(work: Callable[[], _T]) -> asyncio.Future[_T]:
    """Run ``work`` in a thread that may hang forever, even at exit. Raises: Shortage."""
    result: Future[_T] = Future()
    result.set_running_or_notify_cancel()

    def run() -> None:
        try:
            result.set_result(work())
        except Exception as error:  # noqa: BLE001 - the caller gets the error
            result.set_exception(error)

    try:
        threading.Thread(target=run, name="disk", daemon=True).start()
    except RuntimeError as error:
        raise Shortage("out of threads") from error
    return asyncio.wrap_future(result)


def measure(path: str, state: DiskState, reserve_bytes: int | None = None) -> DiskUsage:
    """Return the figures of the file system at ``path``. Raises: OSError."""
    space = os.statvfs(path)
    total_bytes = space.f_blocks * space.f_frsize
    return DiskUsage(
        path=path,
        state=state,
        total_bytes=total_bytes,
        free_bytes=free_bytes(path),
        reserve_bytes=reserve_bytes or min(BLOB_RESERVE_BYTES, total_bytes // _RESERVE_SHARE),
        device=os.stat(path).st_dev,
    )


def probe(path: str, marker: Marker, *, writes: bool, prepares: bool) -> DiskUsage:
    """Return the disk as ACTIVE, MISSING or FAILED. This blocks. Raises: Shortage.

    Nothing is written unless the marker is right. ``writes`` tests a synced write, and ``prepares``
    creates the subdirectories.
    """

    def lost(state: DiskState, reason: str) -> DiskUsage:
        return DiskUsage(path=path, state=state, total_bytes=0, reason=reason)

    try:
        found = read_marker(path)
        if found is None:
            return lost(DiskState.MISSING, "its marker is not there, as after an unmount")
        if found != marker:
            owner = other_owner(found, node=marker.node, cluster=marker.cluster)
            return lost(DiskState.MISSING, f"the disk there {owner or 'is another of this node'}")
        if os.statvfs(path).f_flag & os.ST_RDONLY:
            return lost(DiskState.FAILED, "its file system is read-only")
        if prepares:
            prepare_directories(path)
        if writes:
            _test_write(path)
        return measure(path, DiskState.ACTIVE)
    except (OSError, Corruption, FatalStop) as error:
        if is_shortage(error):
            raise Shortage(describe(error)) from error
        return lost(DiskState.FAILED, describe(error))


def _test_write(path: str) -> None:
    """Write in a subdirectory, which an empty mount point lacks. A full disk is not a failure."""
    try:
        descriptor = os.open(f"{path}/{PINS}/probe", os.O_WRONLY | os.O_CREAT, FILE_MODE)
        try:
            os.write(descriptor, b"\n")
            os.fsync(descriptor)
        finally:
            with suppress(OSError):
                os.close(descriptor)
    except OSError as error:
        if not is_no_space(error):
            raise
