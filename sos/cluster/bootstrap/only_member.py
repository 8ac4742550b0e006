"""The marker file of a node that is the only member of its cluster.

    DIR/only-member     exists while the effective member list has no other voter

A damaged node may be emptied only if other members can rebuild it. The seed list and the formation
record show only past members, and the catalog, which has the current ones, may be the damaged part.
The marker is therefore a separate file, and only its existence matters.
"""

import os
from typing import Final

from sos.base.errors import EXIT_DISK, DiskFull, FatalStop
from sos.base.reporting.telemetry import log
from sos.host.storage.atomic_file import write_file
from sos.host.storage.disk_interface import Disk

MARK_NAME: Final = "only-member"
_TEXT: Final = (
    b"This node is the only member of its cluster: nobody else has what is in this directory.\n"
)


class OnlyMember:
    """The marker in the data directory ``path``."""

    def __init__(self, disk: Disk, path: str) -> None:
        """Check whether the marker exists. Raises: OSError, on a resource shortage."""
        self._disk = disk
        self._path = path
        self.is_marked = disk.exists(os.path.join(path, MARK_NAME))

    def mark(self, *, is_only: bool) -> None:
        """Durably create or remove the marker. Raises: FatalStop."""
        if is_only == self.is_marked:
            return
        try:
            if is_only:
                write_file(self._disk, self._path, MARK_NAME, _TEXT)
            else:
                self._disk.unlink(os.path.join(self._path, MARK_NAME))
                self._disk.fsync_directory(self._path)
        except DiskFull as error:
            log.warning("core.only_member.unsaved", why=str(error))  # The caller retries soon.
            return
        except OSError as error:
            raise FatalStop(f"{self._path}: {error}", exit_code=EXIT_DISK) from error
        self.is_marked = is_only
