"""Orders the disks of a node for one blob, by rendezvous hashing weighted by free space.

Disks fill in proportion to their free space, so the weights keep their ratios. A read therefore
usually finds the blob on the first disk that it asks.
"""

import hashlib
import math
import os
from collections.abc import Sequence
from typing import Final

from sos.base.disk_health import STALLED_S
from sos.base.limits import GIB
from sos.blob.disks.attached import OpenDisk
from sos.blob.store.directory import BlobDirectory
from sos.catalog.schema.model import BlobId
from sos.host.storage.disk_usage import DiskState

# The size of a client's blob may not be known yet. A disk then counts as too full if it has room
# neither for the largest blob nor for an eighth of the room of the emptiest disk.
_BLOB_BYTES_MAX: Final = 5 * GIB
_ROOM_SHARE: Final = 8
_HASH_BYTES: Final = 6


def read_order(disks: Sequence[OpenDisk], blob_id: BlobId) -> list[BlobDirectory]:
    """Return all disks, starting with the most likely holder of the blob."""

    def rank(disk: OpenDisk) -> tuple[bool, bool, bool, float]:
        return (
            disk.directory.is_behind(STALLED_S),
            disk.state is DiskState.DRAINING,
            disk.state is not DiskState.ACTIVE,
            _cost(disk, blob_id),
        )

    return [disk.directory for disk in sorted(disks, key=rank)]


def write_order(disks: Sequence[OpenDisk], blob_id: BlobId, size_bytes: int) -> list[BlobDirectory]:
    """Return the disks that take blobs, best first. ``size_bytes`` is 0 if it is unknown."""
    active = [disk for disk in disks if disk.state is DiskState.ACTIVE]
    most_room_bytes = max((disk.directory.room_bytes for disk in active), default=0)
    needed_bytes = size_bytes or min(most_room_bytes // _ROOM_SHARE, _BLOB_BYTES_MAX)

    def rank(disk: OpenDisk) -> tuple[bool, bool, float]:
        directory = disk.directory
        return (
            directory.room_bytes <= needed_bytes,
            directory.is_behind(STALLED_S),
            _cost(disk, blob_id),
        )

    return [disk.directory for disk in sorted(active, key=rank)]


def _cost(disk: OpenDisk, blob_id: BlobId) -> float:
    digest = hashlib.blake2b(blob_id + os.fsencode(disk.path), digest_size=_HASH_BYTES).digest()
    uniform = (int.from_bytes(digest) + 1) / (1 << 8 * _HASH_BYTES)
    return -math.log(uniform) / (disk.directory.room_bytes + 1)
