"""The quarantine directory for corrupt replicas.

A corrupt replica may hold the last intact version of some block. Only ``sos.workers.gc``, which
consults the catalog, decides to delete one.

Files are named ``NUMBER.ID``. The files of one blob are numbered from 1 without gaps, so they can
be found without listing the directory.
"""

from collections.abc import Iterator, Sequence
from contextlib import suppress
from functools import partial
from itertools import count, filterfalse, takewhile
from typing import NamedTuple

from sos.blob.store.layout import QUARANTINE, blob_id_of_name, is_present
from sos.catalog.schema.model import BlobId
from sos.host.storage.disk_interface import Disk
from sos.host.storage.io_errors import has_damaged_inode


class QuarantinedFile(NamedTuple):
    """One file in the quarantine. A blob can have several, from repeated corruption."""

    blob: BlobId
    name: str
    disk: str = ""  # The path of the blob disk, or "" for the data directory.


class Quarantine:
    """The quarantine directory, which all gateways of a node share. All methods block."""

    def __init__(self, disk: Disk, directory: str) -> None:
        """``directory`` is the blob directory."""
        self._disk = disk
        self._blobs = directory
        self._directory = f"{directory}/{QUARANTINE}"

    def take(self, blob_id: BlobId, source: str) -> None:
        """Move a file of ``blob_id`` here. Raises: FileNotFoundError, OSError, FatalStop."""
        # An operator may have moved or deleted the directory.
        if not is_present(self._disk, self._directory):
            with suppress(FileExistsError):
                self._disk.mkdir(self._directory)
            self._disk.fsync_directory(self._blobs)
        self._disk.rename(source, next(filterfalse(self._is_taken, self._paths(blob_id))))
        self._disk.fsync_directory(self._directory)

    def of(self, blob_id: BlobId) -> Iterator[str]:
        """Iterate over the quarantined files of one blob."""
        paths = takewhile(self._is_taken, self._paths(blob_id))
        return filter(partial(is_present, self._disk), paths)

    def _is_taken(self, path: str) -> bool:
        return has_damaged_inode(self._disk, path) or self._disk.exists(path)

    def _paths(self, blob_id: BlobId) -> Iterator[str]:
        return (f"{self._directory}/{number:08d}.{blob_id.hex()}" for number in count(1))

    def list_files(self) -> list[QuarantinedFile]:
        """List all files, highest number first, so that deleting in this order leaves no gaps."""
        found = []
        names = (
            self._disk.listing(self._directory) if is_present(self._disk, self._directory) else []
        )
        for name in reversed(names):
            blob = blob_id_of_name(name.rpartition(".")[2])
            if blob is not None and is_present(self._disk, f"{self._directory}/{name}"):
                found.append(QuarantinedFile(blob, name))
        return found

    def renumber(self) -> None:
        """Close the gaps left by an older release, which used one counter for all blobs.

        A file that cannot be renamed keeps its name.
        """
        paths: dict[BlobId, Iterator[str]] = {}
        for blob, name, _ in reversed(self.list_files()):
            path = next(paths.setdefault(blob, self._paths(blob)))
            with suppress(OSError):
                if not is_present(self._disk, path):
                    self._disk.rename(f"{self._directory}/{name}", path)

    def remove(self, files: Sequence[QuarantinedFile]) -> None:
        """Delete quarantined files. Raises: OSError."""
        for file in files:
            self._disk.unlink(f"{self._directory}/{file.name}")
