"""Finds out which disk is mounted where, without using any of them."""

import asyncio
from collections.abc import Callable, Iterable, Mapping
from copy import replace
from functools import partial
from typing import Final

from sos.base.errors import EXIT_DISK, StartRefused
from sos.blob.disks.record import DiskRecord, KnownDisk, Marker
from sos.cluster.bootstrap.identity import DataDirectory, Formed
from sos.cluster.disks.enrolment import marker_if_readable, other_owner, with_disk
from sos.cluster.disks.lock import IN_USE, is_locked
from sos.cluster.disks.probe import in_thread
from sos.config.model import Config
from sos.host.storage.disk_usage import DiskState

_ANSWER_S: Final = 5.0


async def check_flagged_disks(config: Config, directory: DataDirectory) -> dict[str, bytes]:
    """Refuse disks that another instance of this node is using. Call this before formation.

    For a new data directory, return the cluster id of each marked disk by path. Raises:
    StartRefused.
    """
    node = config.node
    formation = directory.identity.formation
    cluster = formation.cluster_id.hex() if isinstance(formation, Formed) else None
    timeout_s = config.test.disk_hung_s if directory.is_new else _ANSWER_S
    markers = await read_markers(node.blob_dirs, timeout_s)
    own = {
        path: bytes.fromhex(marker.cluster)
        for path, marker in markers.items()
        if marker is not None and other_owner(marker, node=node.name, cluster=cluster) is None
    }
    for path, is_in_use in (await _ask_each(is_locked, own, timeout_s)).items():
        if is_in_use:
            raise StartRefused(f"--blob-dir {path!r} {IN_USE}")
    if not directory.is_new:
        return {}
    for path in node.blob_dirs:
        if path not in markers:
            raise StartRefused(f"--blob-dir {path!r} does not respond", exit_code=EXIT_DISK)
    return own


async def read_markers(
    paths: Iterable[str], timeout_s: float = _ANSWER_S
) -> dict[str, Marker | None]:
    """Return the marker at each path, without the paths that do not respond in time."""
    return await _ask_each(marker_if_readable, paths, timeout_s)


async def _ask_each[T](
    ask: Callable[[str], T], paths: Iterable[str], timeout_s: float
) -> dict[str, T]:
    answers = {path: in_thread(partial(ask, path)) for path in paths}
    if answers:
        await asyncio.wait(answers.values(), timeout=timeout_s)
    return {path: answer.result() for path, answer in answers.items() if answer.done()}


def follow_swapped_mounts(record: DiskRecord, markers: Mapping[str, Marker | None]) -> DiskRecord:
    """Exchange the paths of known disks that were mounted in each other's places."""
    for path, marker in markers.items():
        expected = next(disk for disk in record.disks if disk.path == path)
        found = next((disk for disk in record.disks if record.marker_of(disk) == marker), expected)
        if markers.get(found.path) != marker:
            record = with_disk(record, _moved(expected, found.path))
            record = with_disk(record, _moved(found, path))
    return record


def _moved(disk: KnownDisk, path: str) -> KnownDisk:
    """Return ``disk`` at a new path.

    It counts as missing until a probe finds it, so that the gateways open it again.
    """
    return replace(disk, path=path, fault=DiskState.MISSING, reason="its path has changed")
