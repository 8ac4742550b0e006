"""The mark of a node that is the only member of its cluster: nobody else has what it has.

    DIR/only-member     there as long as the list in force names nobody else

Whether others can heal a damaged node decides whether it may be emptied. The seed list and the formation tell who was there
once, and the catalog, which knows who is there now, may be what is damaged; so this stands beside all of them, and that the file
is there says everything.
"""

from __future__ import annotations

import os
from typing import Final

from sos.base.errors import EXIT_DISK, DiskFull, FatalStop
from sos.base.telemetry import log
from sos.host.atomic_file import write_file
from sos.host.disk import Disk

MARK_NAME: Final = "only-member"
_TEXT: Final = (
    b"This node is the only member of its cluster: nobody else has what is in this directory.\n"
)


class OnlyMember:
    """The mark in data directory ``path``."""

    def __init__(self, disk: Disk, path: str) -> None:
        """Raises: OSError, of a shortage."""
        self._disk = disk
        self._path = path
        self.is_marked = disk.exists(os.path.join(path, MARK_NAME))

    def mark(self, *, is_only: bool) -> None:
        """Make it say so; durable when this returns. Raises: FatalStop."""
        if is_only == self.is_marked:
            return
        try:
            if is_only:
                write_file(self._disk, self._path, MARK_NAME, _TEXT)
            else:
                self._disk.unlink(os.path.join(self._path, MARK_NAME))
                self._disk.fsync_directory(self._path)
        except DiskFull as error:
            log.warning("core.only_member.unsaved", why=str(error))  # asked for again soon
            return
        except OSError as error:
            raise FatalStop(f"{self._path}: {error}", exit_code=EXIT_DISK) from error
        self.is_marked = is_only
