"""The interface of a place that stores a backup's files: a directory, or a prefix of a bucket.

``locations.open_destination`` opens one. A file's name is a relative path with ``/`` as separator.
"""

import re
from collections.abc import AsyncIterator
from typing import Final, Protocol

from msgspec import Struct

from sos.base.errors import SosError

# A killed ``put`` may leave a file in this folder. No other file may be stored there.
TEMPORARY_FOLDER: Final = "tmp/"
_NAME: Final = re.compile(r"[\w-][\w.-]*(?:/[\w-][\w.-]*)*", re.ASCII)


class DestinationError(SosError):
    """An operation on a destination failed. The message is one line with the next step."""


class FileMissing(DestinationError):
    """The file does not exist."""


class FileUnreadable(DestinationError):
    """The disk cannot read this file. Other files may be intact."""


class FileArchived(DestinationError):
    """The file is intact, but the store must restore it from its archive before a read."""


class DestinationFull(DestinationError):
    """The destination lacks space or quota. No part of the file was stored."""


class DestinationDenied(DestinationError):
    """The destination is read-only, or this user or key lacks the permission."""


class StoredFile(Struct, frozen=True):
    """One entry of a listing. ``modified_ms`` is by the destination's clock."""

    name: str
    size: int
    modified_ms: int
    is_archived: bool = False


class Destination(Protocol):
    """A set of named files. A completed change is durable, and every later call sees it.

    All methods may run concurrently, and raise DestinationError.
    """

    @property
    def location(self) -> str:
        """The path or the ``s3://`` URL, for messages."""

    async def put(self, name: str, data: bytes) -> None:
        """Create or replace a file atomically."""

    async def get(self, name: str, offset: int = 0, size: int | None = None) -> bytes:
        """Read a file, or ``size`` bytes of it. The result is shorter if the file ends earlier.

        Raises: FileMissing, FileUnreadable.
        """

    def list(self, folder: str = "") -> AsyncIterator[StoredFile]:
        """Yield the files at any depth in ``folder``, such as ``packs/``, in no given order."""

    async def delete(self, name: str) -> None:
        """Remove a file. A missing file is no error."""

    async def keeps_deleted_files(self) -> bool:
        """Whether deleted files still take space, as in a versioned bucket."""


def check_name(name: str) -> str:
    """Return ``name`` if it cannot leave the destination. Names may come from a backup's files."""
    if not is_valid_name(name):
        raise DestinationError(f"{name[:200]!r} is not a valid name for a file of a backup")
    return name


def is_valid_name(name: str) -> bool:
    """Whether a destination accepts ``name``. A listing may also show other programs' files."""
    return _NAME.fullmatch(name) is not None
