"""What a resync had copied of a blob when its process or all sources ended: the next attempt goes on there.

Nothing is synced. After a power loss the bytes may be others: whoever goes on compares the whole with the catalog.
"""

from __future__ import annotations

from collections.abc import Callable, Collection
from contextlib import suppress

from sos.base.errors import Corruption
from sos.blob.store.layout import BEGUN, TEMPORARY, blob_id_of_name, blob_path
from sos.catalog.schema.model import BlobId
from sos.host.disk import Disk


class DamagedCopy(Corruption):
    """What an earlier attempt left is not what it wrote; it is gone now, and a new attempt begins at the beginning."""


def copy_name(new_name: str, blob_id: BlobId) -> str:
    """The temporary name of a copy under way: whoever finds it knows what it was to become."""
    return f"{new_name}.{blob_id.hex()}"


class BegunCopies:
    """The directory of such files, shared by the processes of a node."""

    def __init__(self, disk: Disk, directory: str, *, has_room: Callable[[], bool]) -> None:
        """``directory``: that of all blobs. ``has_room``: a full disk needs the space for something else."""
        self._disk = disk
        self._directory = directory
        self._has_room = has_room
        self._seen: frozenset[tuple[str, int]] = frozenset()

    def put_aside(self, path: str) -> bool:
        """Keep the temporary file ``path`` if it is a copy under way that is worth it; else it stays, to be removed. Raises: OSError."""
        blob_id = blob_id_of_name(path.rpartition(".")[2])
        if blob_id is None or not self._has_room():
            return False
        kept = self._path(blob_id.hex())
        size_bytes = self._size(path)  # none, if there was no descriptor to make it with
        is_here = self._disk.exists(blob_path(self._directory, blob_id))
        if is_here or not size_bytes or size_bytes < self._size(kept):
            return False
        return self._moves(path, kept)

    def has(self, blob_id: BlobId) -> bool:
        """Whether anything is kept of ``blob_id``."""
        return self._disk.exists(self._path(blob_id.hex()))

    def has_all(self, blob_id: BlobId, size_bytes: int) -> bool:
        """Whether a file without its name is as long as the blob: kept here, or taken by a process. Raises: OSError."""
        if self._size(self._path(blob_id.hex())) >= size_bytes:
            return True
        root, ending = f"{self._directory}/{TEMPORARY}", copy_name("", blob_id)
        for token in self._disk.listing(root):
            with suppress(FileNotFoundError, NotADirectoryError):  # a lock, or its process ended
                names = [n for n in self._disk.listing(f"{root}/{token}") if n.endswith(ending)]
                if any(self._size(f"{root}/{token}/{name}") >= size_bytes for name in names):
                    return True
        return False

    def take(self, blob_id: BlobId, path: str) -> bool:
        """Give what is kept of ``blob_id`` the name ``path``; one of several that ask gets it."""
        return self.has(blob_id) and self._moves(self._path(blob_id.hex()), path)

    def blob_ids(self) -> list[BlobId]:
        """Those of which anything is kept. Raises: OSError."""
        found = map(blob_id_of_name, self._disk.listing(f"{self._directory}/{BEGUN}"))
        return [blob_id for blob_id in found if blob_id is not None]

    def forget_old(self, but: Collection[BlobId]) -> int:
        """Remove what was here as it is at the last call, too: nobody goes on with it. How many files."""
        names = self._disk.listing(f"{self._directory}/{BEGUN}")
        found = frozenset((name, self._size(self._path(name))) for name in names)
        old = {
            (name, size) for name, size in found & self._seen if blob_id_of_name(name) not in but
        }
        self._seen = found - old
        for name, _ in old:
            try:
                self._disk.unlink(self._path(name))
            except FileNotFoundError:
                continue  # taken in this moment
        return len(old)

    def _path(self, name: str) -> str:
        return f"{self._directory}/{BEGUN}/{name}"

    def _size(self, path: str) -> int:
        try:
            return self._disk.size(path)
        except FileNotFoundError:
            return 0

    def _moves(self, old: str, new: str) -> bool:
        """Whether a file has another name now. Nobody relies on these files, so no error matters."""
        try:
            self._disk.rename(old, new)
        except OSError:
            return False
        return True
