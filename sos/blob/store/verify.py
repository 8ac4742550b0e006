"""Verifies whole replicas against the catalog's size and checksum, for scrub.

Cached pages are evicted first, because they would hide corrupt sectors. Large replicas are read in
slices, so that the caller can throttle between them. ``ReplicaChecker`` runs the blocking functions
in dedicated threads, so that scrub does not delay requests.
"""

from collections.abc import AsyncGenerator, Generator, Iterator, Sequence
from enum import Enum
from threading import Lock
from typing import Final, Protocol

from msgspec import Struct

from sos.base.checksum import combine_crc64nvme
from sos.base.errors import Corruption
from sos.base.limits import BLOCK_BYTES, MIB
from sos.blob.store.disk_threads import DiskThreads
from sos.blob.store.format import file_bytes
from sos.blob.store.reader import DamagedInode, Unreadable, open_replica
from sos.catalog.schema.model import BlobId
from sos.host.storage.disk import SystemDisk
from sos.host.storage.disk_interface import Disk

SLICE_BYTES: Final = 4 * MIB  # The most that is read without a pause: 40 ms on a slow disk.
# The most small replicas per thread job. Each job has an overhead of 0.1 ms.
_GROUP_MAX: Final = 64


class Expected(Struct, frozen=True, kw_only=True):
    """A blob's id, size and checksum, as the catalog records them."""

    blob_id: BlobId
    size_bytes: int
    crc64: bytes


class ReplicaState(Enum):
    """The outcome of verifying a replica."""

    SOUND = "sound"
    MISSING = "missing"
    DAMAGED = "damaged"
    UNREADABLE = "unreadable"  # The file cannot be read now, but may be intact.


class Checked(Struct, frozen=True, kw_only=True):
    """The result for one replica. ``why`` is empty if the replica is valid."""

    expected: Expected
    state: ReplicaState
    why: str = ""
    is_absent: bool = False  # The disk has no usable file, so another disk may have the blob.


def check_slices(
    disk: Disk, directory: str, expected: Expected, slice_bytes: int = SLICE_BYTES
) -> Generator[int]:
    """Verify one replica, yielding the size of each slice. This blocks.

    Raises: FileNotFoundError, Corruption, Unreadable, Unavailable (no descriptors or memory).
    """
    blob_id = expected.blob_id
    opened = open_replica(disk, directory, blob_id, from_disk=True)
    try:
        layout = opened.layout
        actual = (layout.size_bytes, layout.crc64.to_bytes(8, "big"))
        if actual != (expected.size_bytes, expected.crc64):
            raise Corruption(f"blob {blob_id.hex()}: size or checksum differs from the catalog")
        whole = 0
        done = 0
        for index in range(layout.block_count):
            count = len(opened.read_block(index))
            whole = combine_crc64nvme(whole, opened.table[index], count)
            done += count
            if done >= slice_bytes:
                yield done
                done = 0
        if whole != layout.crc64:
            raise Corruption(f"blob {blob_id.hex()}: whole-blob checksum mismatch")
        yield done
    finally:
        if expected.size_bytes > BLOCK_BYTES:  # Small blobs stay cached for clients.
            opened.drop_cache()
        opened.close()


def check_replica(disk: Disk, directory: str, expected: Expected) -> Checked:
    """Verify one whole replica. This blocks. Raises: Unavailable (no descriptors or memory)."""
    try:
        for _ in check_slices(disk, directory, expected):
            pass
    except (FileNotFoundError, Corruption, Unreadable) as error:
        return result_of_error(expected, error)
    return Checked(expected=expected, state=ReplicaState.SOUND)


def result_of_error(
    expected: Expected, error: FileNotFoundError | Corruption | Unreadable
) -> Checked:
    """Convert an error from ``check_slices`` to a result."""
    state = ReplicaState.UNREADABLE if isinstance(error, Unreadable) else ReplicaState.DAMAGED
    why = str(error)
    if (is_absent := isinstance(error, FileNotFoundError)) and not isinstance(error, DamagedInode):
        state = ReplicaState.MISSING
        why = "the file is missing"
    return Checked(expected=expected, state=state, why=why, is_absent=is_absent)


class Checker(Protocol):
    """What scrub needs to verify replicas. ``ReplicaChecker`` describes the methods."""

    async def check(self, group: Sequence[Expected]) -> list[Checked]: ...

    def slices(self, expected: Expected) -> AsyncGenerator[int]: ...


class ReplicaChecker:
    """Verifies the replicas of one blob directory in dedicated threads."""

    def __init__(self, directory: str, threads: DiskThreads, *, disk: Disk | None = None) -> None:
        self._directory = directory
        self._threads = threads
        self._disk = disk or SystemDisk()

    async def check(self, group: Sequence[Expected]) -> list[Checked]:
        """Verify ``group`` in one thread job. Raises: Unavailable (no descriptors or memory)."""
        return await self._threads.submit(self._check_all, group)

    def _check_all(self, group: Sequence[Expected]) -> list[Checked]:
        return [check_replica(self._disk, self._directory, expected) for expected in group]

    async def slices(self, expected: Expected) -> AsyncGenerator[int]:
        """Run ``check_slices`` in a thread. Each slice is read only when it is requested."""
        reading = check_slices(self._disk, self._directory, expected)
        # After a cancellation, a thread may still be reading. The file is closed after that read.
        lock = Lock()

        def read_next() -> int | None:
            with lock:
                return next(reading, None)

        def close() -> None:
            with lock:
                reading.close()

        try:
            while (count := await self._threads.submit(read_next)) is not None:
                yield count
        finally:
            await self._threads.submit(close)


def groups(records: Sequence[Expected]) -> Iterator[list[Expected]]:
    """Split ``records``, in order, into thread jobs of many small blobs or one large blob."""
    group: list[Expected] = []
    size_bytes = 0
    for record in records:
        if group and record.size_bytes > SLICE_BYTES:
            yield group
            group = []
            size_bytes = 0
        group.append(record)
        size_bytes += file_bytes(record.size_bytes)
        if size_bytes >= SLICE_BYTES or len(group) >= _GROUP_MAX:
            yield group
            group = []
            size_bytes = 0
    if group:
        yield group
