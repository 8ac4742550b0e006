"""Stores pins, which keep garbage collection from unlinking a blob that is being read.

The gateways of a node share pins, so each pin is an empty file named by the blob id. Its
modification time is the expiry on the machine's monotonic clock. Pins are not synced. That clock
restarts at a reboot, so a pin that expires more than ``PIN_S`` from now is from an earlier boot and
is ignored.
"""

import os
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from typing import Final

from sos.base.errors import Unavailable
from sos.base.timing.clock import Clock
from sos.blob.store.layout import PINS, blob_id_of_name
from sos.catalog.schema.model import BlobId
from sos.host.filesystem import files
from sos.host.filesystem.anchor import anchored

PIN_S: Final = 30.0  # The reader renews its pins every 5 s.
_NS: Final = 1_000_000_000


class Pins:
    """The pin directory. All methods block briefly and run in threads.

    They raise Unavailable if file descriptors or disk space run out.
    """

    def __init__(self, directory: str, clock: Clock, exists: Callable[[BlobId], bool]) -> None:
        self._directory = directory
        self._clock = clock
        self._exists = exists

    def pin(self, blob_ids: list[BlobId]) -> list[BlobId]:
        """Pin the blobs that are present for ``PIN_S``, and return them."""
        with self._locked():
            end_ns = int((self._clock.monotonic() + PIN_S) * _NS)
            present = list(filter(self._exists, blob_ids))
            for blob_id in present:
                path = self._path(blob_id)
                os.close(_create(path))
                os.utime(anchored(path), ns=(end_ns, end_ns))
        return present

    @contextmanager
    def unpinned(self, blob_id: BlobId) -> Iterator[bool]:
        """Yield whether ``blob_id`` is unpinned. No pin can be added during the block."""
        with self._locked():
            yield not self._is_pinned(self._path(blob_id))

    def remove_expired(self) -> None:
        """Remove expired pin files, taking the lock for each so that readers are not delayed."""
        for name in os.listdir(f"{self._directory}/{PINS}"):
            blob_id = blob_id_of_name(name)
            if blob_id is None:
                continue
            with self.unpinned(blob_id) as has_ended, suppress(FileNotFoundError):
                if has_ended:
                    files.unlink(anchored(self._path(blob_id)))

    def _is_pinned(self, path: str) -> bool:
        try:
            end_s = os.stat(path).st_mtime_ns / _NS
        except FileNotFoundError:
            return False
        return 0 <= end_s - self._clock.monotonic() <= PIN_S + 1

    def _path(self, blob_id: BlobId) -> str:
        return f"{self._directory}/{PINS}/{blob_id.hex()}"

    @contextmanager
    def _locked(self) -> Iterator[None]:
        """Exclude all other processes and threads of this node, so a pin never races a drop."""
        fd = _create(f"{self._directory}/{PINS}/lock")
        try:
            files.lock(fd, wait=True)
            yield
        finally:
            os.close(fd)


def _create(path: str) -> int:
    try:
        return files.open_file(anchored(path), os.O_CREAT | os.O_WRONLY)
    except OSError as error:
        raise Unavailable(f"no blob can be pinned or dropped: {error.strerror}") from error
