"""Copies that failed their checks. One may be the last that has some block of its blob: nothing is removed here without a word from
whoever knows the catalog (``workers/gc``).

Files ``NUMBER.ID``: the bad copies of one blob are numbered from 1, without a gap, and so found without a look at all others.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import suppress
from itertools import count, takewhile
from typing import NamedTuple

from sos.blob.store.layout import QUARANTINE, blob_id_of_name, blob_path
from sos.catalog.schema.model import BlobId
from sos.host.disk import Disk


class BadCopy(NamedTuple):
    """A file in quarantine."""

    blob: BlobId
    name: str


class Quarantine:
    """That directory, shared by the processes of a node. Blocking."""

    def __init__(self, disk: Disk, directory: str) -> None:
        """``directory``: that of all blobs."""
        self._disk = disk
        self._blobs = directory
        self._directory = f"{directory}/{QUARANTINE}"

    def take(self, blob_id: BlobId) -> None:
        """Move the file of ``blob_id`` here. Raises: FileNotFoundError, OSError, FatalStop."""
        if not self._disk.exists(self._directory):  # an operator has saved it, or made room
            with suppress(FileExistsError):
                self._disk.mkdir(self._directory)
            self._disk.fsync_directory(self._blobs)
        free = next(path for path in self._paths(blob_id) if not self._disk.exists(path))
        self._disk.rename(blob_path(self._blobs, blob_id), free)
        self._disk.fsync_directory(self._directory)

    def of(self, blob_id: BlobId) -> Iterator[str]:
        """The files of one blob."""
        return takewhile(self._disk.exists, self._paths(blob_id))

    def _paths(self, blob_id: BlobId) -> Iterator[str]:
        return (f"{self._directory}/{number:08d}.{blob_id.hex()}" for number in count(1))

    def copies(self) -> list[BadCopy]:
        """All that is here; of one blob the last comes first, for removal in this order leaves no gap."""
        found = []
        names = self._disk.listing(self._directory) if self._disk.exists(self._directory) else []
        for name in reversed(names):
            blob = blob_id_of_name(name.rpartition(".")[2])
            if blob is not None:
                found.append(BadCopy(blob, name))
        return found

    def renumber(self) -> None:
        """Close gaps: an older release counted through all blobs. What cannot be renamed now stays as it is."""
        paths: dict[BlobId, Iterator[str]] = {}
        for blob, name in reversed(self.copies()):
            path = next(paths.setdefault(blob, self._paths(blob)))
            with suppress(OSError):
                if not self._disk.exists(path):
                    self._disk.rename(f"{self._directory}/{name}", path)

    def remove(self, copies: Sequence[BadCopy]) -> None:
        """Raises: OSError."""
        for copy in copies:
            self._disk.unlink(f"{self._directory}/{copy.name}")
