"""Keeps the partial downloads of interrupted resync pulls, so that the next pull can resume.

These files are not synced, and a power loss may corrupt them. The pull that resumes one must verify
the whole blob against the catalog.
"""

from collections.abc import Callable, Collection
from contextlib import suppress

from sos.base.errors import Corruption
from sos.blob.store.layout import BEGUN, TEMPORARY, blob_id_of_name, blob_path, is_present
from sos.catalog.schema.model import BlobId
from sos.host.storage.disk_interface import Disk


class CorruptPartialDownload(Corruption):
    """A partial download was corrupt and has been discarded. The pull must start over."""


def download_name(new_name: str, blob_id: BlobId) -> str:
    """Return the temporary name of a download. It includes the blob id, for crash recovery."""
    return f"{new_name}.{blob_id.hex()}"


class PartialDownloads:
    """The directory of partial downloads, which all gateways of a node share."""

    def __init__(self, disk: Disk, directory: str, *, has_room: Callable[[], bool]) -> None:
        """``directory`` is the blob directory. Nothing is kept while ``has_room`` is false."""
        self._disk = disk
        self._directory = directory
        self._has_room = has_room
        self._seen_last_time: frozenset[tuple[str, int]] = frozenset()

    def keep(self, path: str) -> bool:
        """Move the temporary file ``path`` here if it is a useful partial download.

        Otherwise return False and leave the file for the caller to remove. Raises: OSError.
        """
        blob_id = blob_id_of_name(path.rpartition(".")[2])
        if blob_id is None or not self._has_room():
            return False
        kept = self._path(blob_id.hex())
        # The file is missing if no descriptor was available to create it.
        size_bytes = self._size(path)
        has_replica = is_present(self._disk, blob_path(self._directory, blob_id))
        if has_replica or not size_bytes or size_bytes < self._size(kept):
            return False
        return self._try_rename(path, kept)

    def has(self, blob_id: BlobId) -> bool:
        """Return whether ``blob_id`` has a partial download."""
        return is_present(self._disk, self._path(blob_id.hex()))

    def has_all(self, blob_id: BlobId, size_bytes: int) -> bool:
        """Return whether a download, kept here or in progress, has reached the blob's size.

        Raises: OSError.
        """
        if self._size(self._path(blob_id.hex())) >= size_bytes:
            return True
        root = f"{self._directory}/{TEMPORARY}"
        ending = download_name("", blob_id)
        for token in self._disk.listing(root):
            # The entry is a lock file, or its process has exited.
            with suppress(FileNotFoundError, NotADirectoryError):
                names = [
                    name for name in self._disk.listing(f"{root}/{token}") if name.endswith(ending)
                ]
                if any(self._size(f"{root}/{token}/{name}") >= size_bytes for name in names):
                    return True
        return False

    def take(self, blob_id: BlobId, path: str) -> bool:
        """Rename the partial download of ``blob_id`` to ``path``. Only one caller succeeds."""
        return self.has(blob_id) and self._try_rename(self._path(blob_id.hex()), path)

    def blob_ids(self) -> list[BlobId]:
        """List the blobs that have a partial download. Raises: OSError."""
        found = map(blob_id_of_name, self._disk.listing(f"{self._directory}/{BEGUN}"))
        return [blob_id for blob_id in found if blob_id is not None]

    def remove_stale(self, but: Collection[BlobId]) -> int:
        """Delete the files that are unchanged since the last call, and return their number."""
        listed = self._disk.listing(f"{self._directory}/{BEGUN}")
        names = (name for name in listed if is_present(self._disk, self._path(name)))
        found = frozenset((name, self._size(self._path(name))) for name in names)
        stale = {
            (name, size)
            for name, size in found & self._seen_last_time
            if blob_id_of_name(name) not in but
        }
        self._seen_last_time = found - stale
        for name, _ in stale:
            try:
                self._disk.unlink(self._path(name))
            except FileNotFoundError:
                continue  # A pull has just resumed this file.
        return len(stale)

    def _path(self, name: str) -> str:
        return f"{self._directory}/{BEGUN}/{name}"

    def _size(self, path: str) -> int:
        try:
            return self._disk.size(path) if is_present(self._disk, path) else 0
        except FileNotFoundError:
            return 0

    def _try_rename(self, old: str, new: str) -> bool:
        """Rename a file and return whether that worked. Nothing depends on these files."""
        try:
            self._disk.rename(old, new)
        except OSError:
            return False
        return True
