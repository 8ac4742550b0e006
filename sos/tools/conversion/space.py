"""Estimates the space that the copy of a volume needs on each file system. It writes nothing."""

from __future__ import annotations

import os
import shutil
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from sos.base.limits import INLINE_BYTES_MAX, KIB, MIB
from sos.cluster.health.drive_plan import REPLICAS, default_scheme
from sos.config.disk_sizes import sizes_for
from sos.config.model import Config
from sos.host.files import allocated_bytes

_ROW_BYTES: Final = 2 * KIB  # For a version in the catalog, the listings and the map of ids.
_BLOCK_BYTES: Final = 4 * KIB


@dataclass(frozen=True, slots=True, kw_only=True)
class DiskNeed:
    """What the rest of the copy needs on a file system. ``path`` is the first store on it."""

    path: str
    needed_bytes: int
    free_bytes: int


class SpaceEstimate:
    """Adds up what a new store of ``drive_count`` drives writes for the versions of a volume."""

    def __init__(self, config: Config, drive_count: int) -> None:
        self._config = config
        self._drive_count = drive_count
        self._catalog_bytes = 0  # Every drive needs these.
        self._blob_bytes = 0  # On all drives together.

    def add(self, size_bytes: int, part_sizes: Sequence[int]) -> None:
        """Count a version. ``part_sizes`` is empty unless it was a multipart upload."""
        scheme = default_scheme(self._drive_count)
        for size in part_sizes or (size_bytes,):
            padded = size + min(size, _BLOCK_BYTES)
            self._catalog_bytes += _ROW_BYTES
            if size <= INLINE_BYTES_MAX:
                self._catalog_bytes += padded
            elif size >= MIB and self._drive_count >= REPLICAS:
                self._blob_bytes += padded * scheme.total // scheme.data
            else:
                self._blob_bytes += padded * min(self._drive_count, REPLICAS)

    def disk_needs(self, stores: Sequence[str]) -> list[DiskNeed]:
        """The stores need not exist. What they hold counts as copied. Raises: OSError."""
        config = self._config
        # With blob directories, the node places the blobs, and reports when those disks are full.
        share = 0 if config.node.blob_dirs else self._blob_bytes // len(stores)
        by_device: dict[int, list[str]] = {}
        for path in stores:
            by_device.setdefault(_nearest_existing(path).stat().st_dev, []).append(path)
        needs = []
        for paths in by_device.values():
            space = shutil.disk_usage(_nearest_existing(paths[0]))
            sizes = sizes_for(space.total, config.test, config.node.journal_bytes)
            journal = sizes.segment + min(self._catalog_bytes, sizes.journal_kept_min)
            store_bytes = share + self._catalog_bytes + journal
            needed = sizes.reserve + sum(max(store_bytes - _used_bytes(path), 0) for path in paths)
            needs.append(DiskNeed(path=paths[0], needed_bytes=needed, free_bytes=space.free))
        return needs


def _nearest_existing(store: str) -> Path:
    path = Path(store).absolute()
    return next(folder for folder in (path, *path.parents) if folder.exists())


def _used_bytes(store: str) -> int:
    files = (os.path.join(folder, name) for folder, _, names in os.walk(store) for name in names)
    return sum(allocated_bytes(os.lstat(path)) for path in files)
