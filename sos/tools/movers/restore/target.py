"""The directory that a restore fills, and the marker that keeps it from starting until then.

The marker names the backup and the new cluster. A repeated restore keeps the cluster id, by which
it recognizes its blob disks. It keeps the blob files of the same backup, and deletes everything
else that the earlier attempt wrote here.
"""

import os
import re
import secrets
import shutil
from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path
from typing import Final

from sos.base.errors import StartRefused
from sos.base.failpoints import hit
from sos.base.limits import MIB
from sos.blob.disks.record import RECORD_NAME
from sos.cluster.bootstrap import only_member
from sos.cluster.bootstrap.identity import IDENTITY_NAME, LOCK_NAME, PARTS, RESTORING_NAME
from sos.config import region_file, restored_settings, root_keys_file
from sos.config.data_path import check_data_path
from sos.config.disk_sizes import DiskSizes, sizes_for
from sos.config.model import TestConfig
from sos.host.filesystem import files, lookup
from sos.host.filesystem.trees import syncing_file_system
from sos.host.storage.atomic_file import write_file
from sos.host.storage.disk import OwnerPreservingDisk, free_bytes, give_all_to_owner
from sos.node.startup.launcher import prepare_directory
from sos.tools.movers.restore.staging import TooLittleSpace

_FILES: Final = (
    IDENTITY_NAME,
    RECORD_NAME,
    only_member.MARK_NAME,
    region_file.FILE_NAME,
    restored_settings.FILE_NAME,
    root_keys_file.FILE_NAME,
    root_keys_file.PENDING_NAME,
)
# The names that a restore creates. A repeated restore deletes nothing else.
_WRITTEN: Final = frozenset({*PARTS, *_FILES, *(f"{name}.tmp" for name in _FILES)})
# A new file system has ``lost+found``. The others remain if a restore is killed before its marker.
_HARMLESS: Final = frozenset({"lost+found", LOCK_NAME, f"{RESTORING_NAME}.tmp"})


class Target:
    """The directory ``path``. Creating this object changes nothing. Raises: StartRefused."""

    def __init__(self, path: str, backup_id: str, *, may_resume: bool = True) -> None:
        self._may_resume = may_resume
        self.path = Path(path).absolute()
        self.disk = OwnerPreservingDisk()
        self._backup_line = f"{backup_id}\n".encode()
        self.kept_free_bytes = 0  # The space that blobs must leave, once it has been checked.
        problems, self.warnings = check_data_path(str(self.path), ())
        if problems:
            raise StartRefused(problems[0])
        self._check_unused()
        earlier = re.search(rb"\n([0-9a-f]{32})\n", self._read_marker())
        self.cluster_id = bytes.fromhex(earlier[1].decode()) if earlier else secrets.token_bytes(16)

    def _check_unused(self) -> None:
        try:
            names = set(os.listdir(self.path)) - _HARMLESS
        except FileNotFoundError:
            return
        except OSError as error:
            raise StartRefused(f"--data {self.path}: {error.strerror}") from error
        if RESTORING_NAME in names and self._may_resume:
            names -= {RESTORING_NAME, *_WRITTEN}
        if names:
            raise StartRefused(
                f"--data {self.path} is not empty (it has {min(names)!r}), and was left unchanged: "
                "give a new or empty directory"
            )

    def _read_marker(self) -> bytes:
        marker = self.path / RESTORING_NAME
        return marker.read_bytes() if lookup.is_file(marker) else b""

    def _is_resumed(self) -> bool:
        """Whether the marker belongs to an earlier attempt to restore the same backup."""
        return self._read_marker().startswith(self._backup_line)

    def sizes(self) -> DiskSizes:
        """Return the sizes that a node will use on this disk."""
        space = files.space(nearest_existing(self.path))
        return sizes_for(space.total_bytes, TestConfig())

    def check_space(self, needed_bytes: int, *, sharers: int = 1) -> int:
        """Return the space left after ``needed_bytes`` and the reserve. Raises: TooLittleSpace.

        ``sharers`` is the number of drives that take their space from this directory's pool.
        """
        sizes = self.sizes()
        needed_bytes += sizes.reserve + sizes.segment
        # The files of an earlier attempt are either kept or deleted.
        available = free_bytes(nearest_existing(self.path))
        available += sum(used_bytes(self.path / part) for part in PARTS)
        available //= sharers
        if available < needed_bytes:
            raise TooLittleSpace(
                f"--data {self.path} has {available // MIB:,} MiB of free space, but this backup "
                f"needs about {-(-needed_bytes // MIB):,} MiB, including the node's reserve"
            )
        self.kept_free_bytes = needed_bytes
        return available - needed_bytes

    @contextmanager
    def filling(self, *, keeps_marker: bool = False) -> Iterator[None]:
        """Lock and mark the directory, and create its parts.

        If the block succeeds, everything becomes durable before the marker is removed. Raises:
        StartRefused, OSError.
        """
        path = self.path
        disk = self.disk
        prepare_directory(str(path))
        with closing(disk.lock(str(path / LOCK_NAME))):
            self._check_unused()  # A node may have started and stopped since the first check.
            self._remove(_WRITTEN - {"blobs"} if self._is_resumed() else _WRITTEN)
            mark = self._backup_line + f"{self.cluster_id.hex()}\n".encode()
            write_file(disk, str(path), RESTORING_NAME, mark)
            hit("restore.after_marker")
            for part in PARTS:
                files.make_directories(path / part)
            with syncing_file_system(path):
                yield
                for part in PARTS:
                    give_all_to_owner(str(path / part))
            hit("restore.before_complete")
            if not keeps_marker:
                disk.unlink(str(path / RESTORING_NAME))
                disk.fsync_directory(str(path))

    def _remove(self, names: frozenset[str]) -> None:
        for path in (self.path / name for name in names):
            if lookup.is_dir(path):
                shutil.rmtree(path)
            else:
                path.unlink(missing_ok=True)


def nearest_existing(path: Path) -> Path:
    return next(ancestor for ancestor in (path, *path.parents) if lookup.exists(ancestor))


def used_bytes(path: Path) -> int:
    return sum(
        files.allocated_bytes(os.lstat(os.path.join(directory, name)))
        for directory, _, names in os.walk(path)
        for name in names
    )
