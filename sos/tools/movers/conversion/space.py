"""Estimates the space that the copy of a volume needs on each file system. It writes nothing.

Every drive holds the catalog and the journal. A body or part of 1 MiB or more is encoded on
arrival, and a smaller one has replicas. Each drive gets the share of those files that placement
gives to its size, however full the drive is.
"""

import math
import os
import shutil
import statistics
from collections.abc import Sequence
from contextlib import suppress
from typing import Final

from msgspec import Struct

from sos.base.limits import INLINE_BYTES_MAX, KIB, MIB, OBJECT_BYTES_MAX, PART_BYTES_MIN, PARTS_MAX
from sos.catalog.placement import PLACEMENT_GROUPS, Placement
from sos.catalog.schema.model import BlobId, Member, NodeId
from sos.catalog.schema.replicas.erasure import ENCODED_BYTES_MIN
from sos.catalog.schema.replicas.placement import NodePlacement, PlacementPolicy
from sos.catalog.schema.security.encryption import stored_size
from sos.config.disk_sizes import DiskSizes, sizes_for
from sos.config.model import Config
from sos.host.filesystem.files import allocated_bytes
from sos.host.storage.volumes import existing_parent, volume_of
from sos.status.drive_plan import REPLICAS, default_scheme

_ROW_BYTES: Final = 2 * KIB  # For a version or a part in the catalog.
# For a version in the map of ids, the manifest and the import's listings.
_RECORD_BYTES: Final = 2 * KIB
_BLOCK_BYTES: Final = 4 * KIB
_EMPTY_STORE_BYTES: Final = 4 * MIB  # The folders of blobs, and the catalog's spare pages.


class DiskNeed(Struct, frozen=True, kw_only=True):
    """What the rest of the copy needs on a file system. ``path`` is the first store on it."""

    path: str
    needed_bytes: int
    free_bytes: int


class _Blobs:
    """The blobs that have one file on each of ``width`` drives."""

    def __init__(self, width: int) -> None:
        self._width = width
        self._size_bytes = 0  # The total size of one file of each blob.
        self._squares = 0  # The sum of the squared file sizes, for the standard deviation.

    def add(self, file_bytes: int) -> None:
        self._size_bytes += file_bytes + _BLOCK_BYTES
        self._squares += file_bytes**2

    def bytes_on(self, drives: set[int], rankings: Sequence[Sequence[int]]) -> int:
        """Return the mean share of these drives, plus one standard deviation.

        One standard deviation is enough. The share varies only if each blob leaves out some drives,
        and then a file can go to such a drive if its own drive is full.
        """
        counts = [len(drives.intersection(ranking[: self._width])) for ranking in rankings]
        deviation = statistics.pstdev(counts) * math.sqrt(self._squares)
        likely_bytes = statistics.fmean(counts) * self._size_bytes + deviation
        return min(math.ceil(likely_bytes), max(counts) * self._size_bytes)


class SpaceEstimate:
    """Adds up what a new store of ``drive_count`` drives writes for the versions of a volume."""

    def __init__(self, config: Config, drive_count: int) -> None:
        self._config = config
        self._scheme = default_scheme(drive_count)
        self._encodes = drive_count >= REPLICAS
        self._version_count = 0
        self._catalog_bytes = 0
        self._replicated = _Blobs(REPLICAS)
        self._encoded = _Blobs(self._scheme.total)

    def add(self, size_bytes: int, part_sizes: Sequence[int]) -> None:
        """Count a version. ``part_sizes`` is empty unless it was a multipart upload."""
        self._version_count += 1
        for body_bytes in part_sizes or _body_sizes(size_bytes):
            stored_bytes = stored_size(body_bytes)  # The bucket may encrypt.
            self._catalog_bytes += _ROW_BYTES
            if body_bytes <= INLINE_BYTES_MAX:
                self._catalog_bytes += stored_bytes + min(2 * stored_bytes, _BLOCK_BYTES)
            elif self._encodes and body_bytes >= ENCODED_BYTES_MIN:
                self._encoded.add(stored_bytes // self._scheme.data)
            else:
                self._replicated.add(stored_bytes)

    def disk_needs(self, stores: Sequence[str]) -> list[DiskNeed]:
        """Return the space that each file system still needs. Raises: OSError.

        The stores need not exist. Whatever they already hold counts as copied.
        """
        pools = [volume_of(store).pool for store in stores]
        spaces = [shutil.disk_usage(existing_parent(os.path.abspath(store))) for store in stores]
        rankings = _rankings([space.total for space in spaces])
        needs = []
        for pool in dict.fromkeys(pools):
            drives = {drive for drive, other in enumerate(pools) if other == pool}
            space = spaces[min(drives)]
            sizes = sizes_for(space.total, self._config.test, self._config.node.journal_bytes)
            copy_bytes = len(drives) * self._metadata_bytes(sizes)
            # With blob directories, the node places the blobs, and reports full disks.
            if not self._config.node.blob_dirs:
                copy_bytes += self._replicated.bytes_on(drives, rankings)
                copy_bytes += self._encoded.bytes_on(drives, rankings)
            copied_bytes = sum(_used_bytes(stores[drive]) for drive in drives)
            needed_bytes = sizes.reserve + max(copy_bytes - copied_bytes, 0)
            needs.append(
                DiskNeed(path=stores[min(drives)], needed_bytes=needed_bytes, free_bytes=space.free)
            )
        return needs

    def _metadata_bytes(self, sizes: DiskSizes) -> int:
        """Return what every drive holds besides its blobs."""
        kept_bytes = min(self._catalog_bytes, sizes.journal_kept_min + sizes.segment)
        journal_bytes = kept_bytes + sizes.segment
        record_bytes = self._version_count * _RECORD_BYTES
        catalog_bytes = self._catalog_bytes + sizes.floor * 3 // 8  # With its preallocated pages.
        return _EMPTY_STORE_BYTES + catalog_bytes + journal_bytes + record_bytes


def _body_sizes(size_bytes: int) -> list[int]:
    """Return the smallest parts into which an import may split an object of this size.

    An import splits only an object that exceeds S3's limit for a single body.
    """
    if size_bytes <= OBJECT_BYTES_MAX:
        return [size_bytes]
    step = max(PART_BYTES_MIN, size_bytes // PARTS_MAX)
    return [min(step, size_bytes - start) for start in range(0, size_bytes, step)]


def _rankings(capacities: Sequence[int]) -> list[list[int]]:
    """Return the order in which each placement group prefers the drives of a new store."""
    entries = [
        NodePlacement(name=f"d{number}", weight=capacity)
        for number, capacity in enumerate(capacities, 1)
    ]
    drives = {NodeId(f"{entry.name}@"): drive for drive, entry in enumerate(entries)}
    members = [Member(node=node, address="") for node in drives]
    placement = Placement(PlacementPolicy(nodes=tuple(entries)), members)
    groups = (BlobId(group.to_bytes(16)) for group in range(PLACEMENT_GROUPS))
    return [[drives[node] for node in placement.rank(group)] for group in groups]


def _used_bytes(store: str) -> int:
    used_bytes = 0
    for folder, _, names in os.walk(store):
        for name in names:
            with suppress(FileNotFoundError):  # A plan can run beside the copy.
                used_bytes += allocated_bytes(os.lstat(os.path.join(folder, name)))
    return used_bytes
