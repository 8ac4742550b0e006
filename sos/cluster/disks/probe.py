"""Tests whether a blob disk is present and works, without ever blocking the core."""

import asyncio
import os
import threading
from collections.abc import Callable
from concurrent.futures import Future
from copy import replace
from functools import lru_cache
from typing import Final

from msgspec import Struct

from sos.base.errors import Corruption, FatalStop, Shortage, is_shortage
from sos.base.limits import BLOB_RESERVE_BYTES
from sos.blob.disks.record import MARKER_NAME, Marker, read_marker, write_marker
from sos.blob.store.layout import prepare_directories, write_test_file
from sos.cluster.disks.device_read import read_from_device
from sos.cluster.disks.enrolment import READ_ONLY, describe, other_owner
from sos.cluster.disks.lock import IN_USE, DiskLock
from sos.cluster.disks.ownership import Owner, Ownership
from sos.host.filesystem import files
from sos.host.storage.disk import SystemDisk, free_bytes, subtract_uncommitted
from sos.host.storage.disk_usage import DiskState, DiskUsage
from sos.host.storage.io_errors import is_caused_by_full_disk
from sos.host.storage.volumes import Volume, volume_of

_RESERVE_SHARE: Final = 32  # A small disk reserves its size divided by this number.
TAKEN_OVER: Final = (
    "was taken over by another data directory of this node: start that directory instead, or run "
    "`sos disk add --take-back`, which loses the blobs that only that directory knows"
)
_NOT_NAMED: Final = (
    "this data directory is a copy or was rebuilt, and does not own the disk: if no other "
    "directory needs the disk, name it with --blob-dir or `sos disk add`"
)


class Claim(Struct, frozen=True, kw_only=True):
    """A node's request to use a disk. ``is_named`` means that an operator has named the disk."""

    marker: Marker
    owner: Owner
    is_named: bool
    lock: DiskLock


def in_thread[T](work: Callable[[], T]) -> asyncio.Future[T]:
    """Run ``work`` in a thread that may hang forever, even at exit. Raises: Shortage."""
    result: Future[T] = Future()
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


def known_volume(path: str) -> Volume:
    """Like ``volume_of``, but costs one call while the directory is the same. Raises: OSError."""
    status = os.stat(path)
    return _cached_volume(path, (status.st_dev, status.st_ctime_ns))


@lru_cache
def _cached_volume(path: str, _version: tuple[int, int]) -> Volume:
    return volume_of(path)


def measure(path: str, state: DiskState, reserve_bytes: int | None = None) -> DiskUsage:
    """Return the figures of the file system at ``path``. Raises: OSError."""
    total_bytes = files.space(path).total_bytes
    volume = known_volume(path)
    return DiskUsage(
        path=path,
        state=state,
        total_bytes=total_bytes,
        free_bytes=subtract_uncommitted(free_bytes(path), volume),
        reserve_bytes=reserve_bytes or min(BLOB_RESERVE_BYTES, total_bytes // _RESERVE_SHARE),
        volume=volume,
    )


def probe(
    path: str, claim: Claim, *, is_thorough: bool, prepares: bool, may_wake: bool = True
) -> DiskUsage:
    """Return the disk as ACTIVE, MISSING or FAILED. This blocks. Raises: Shortage.

    Nothing is written unless the marker permits the claim. ``is_thorough`` locks and claims the
    disk and, with ``may_wake``, tests a read from the device. ``prepares`` creates the
    subdirectories and tests a synced write.
    """

    def lost(state: DiskState, reason: str) -> DiskUsage:
        return DiskUsage(path=path, state=state, total_bytes=0, reason=reason)

    try:
        if (obstacle := _obstacle(read_marker(path), claim)) is not None:
            return lost(DiskState.MISSING, obstacle)
        if files.space(path).is_read_only:
            return lost(DiskState.FAILED, READ_ONLY)
        if is_thorough and (obstacle := _take(path, claim)) is not None:
            return lost(DiskState.MISSING, obstacle)
        if prepares:
            prepare_directories(path)
            write_test_file(SystemDisk(), path)
        is_unchecked = None
        if is_thorough:
            if may_wake:
                marker = os.path.join(path, MARKER_NAME)
                is_unchecked = not read_from_device(marker, path, known_volume(path).kind)
            if volume_of(path).is_halted:
                return lost(DiskState.FAILED, READ_ONLY)
        return replace(measure(path, DiskState.ACTIVE), is_unchecked=is_unchecked)
    except (OSError, Corruption, FatalStop) as error:
        if is_shortage(error):
            raise Shortage(describe(error)) from error
        return lost(DiskState.FAILED, describe(error))


def _obstacle(found: Marker | None, claim: Claim) -> str | None:
    """Return why the node must not use the directory with the marker ``found``, or None."""
    if found is None:
        return "its marker is not there, as after an unmount"
    if found != claim.marker:
        owner = other_owner(found, node=claim.marker.node, cluster=claim.marker.cluster)
        swapped = "is another of this node: run `sos disk add` on this path to follow a swap"
        return f"the disk there {owner or swapped}"
    ownership = claim.owner.ownership_of(found)
    if ownership is Ownership.TAKEN:
        return f"it {TAKEN_OVER}"
    return _NOT_NAMED if ownership is Ownership.CLAIMABLE and not claim.is_named else None


def _take(path: str, claim: Claim) -> str | None:
    """Lock the disk and become its owner, or return the obstacle. Raises: OSError, FatalStop."""
    if not claim.lock.acquire(path):
        return f"it {IN_USE}"
    found = read_marker(path)  # The last holder of the lock may have changed the marker.
    if (obstacle := _obstacle(found, claim)) is not None:
        return obstacle
    assert found is not None
    ownership = claim.owner.ownership_of(found)
    if ownership is not Ownership.OWNED:
        try:
            write_marker(path, replace(found, owner=claim.owner.token))
        except (OSError, FatalStop) as error:
            # A full disk must stay readable after an upgrade. A later probe claims it.
            if ownership is not Ownership.UNOWNED or not is_caused_by_full_disk(error):
                raise
    return None
