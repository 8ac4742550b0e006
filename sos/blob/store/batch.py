"""Reads or writes many small replicas in one thread job.

The replicas share their waits for the disk, and each gets the usual durability. No client waits for
a batch of resync, so that job yields the CPU after each step and leaves nothing in the page cache.
"""

import errno
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, closing, contextmanager, suppress
from time import perf_counter
from typing import Final, Self

from msgspec import Struct

from sos.base.errors import Corruption
from sos.base.failpoints import hit
from sos.base.free_space import UPLOAD, Claim, Purpose
from sos.base.limits import BLOCK_BYTES
from sos.base.timing.clock import Clock
from sos.blob.store.buffer_ledger import UNCOUNTED, BufferLedger
from sos.blob.store.buffers import is_aligned
from sos.blob.store.format import BlockChecksums, Buffer, decode_small, encode_tail, file_bytes
from sos.blob.store.layout import blob_directory, blob_path
from sos.blob.store.partial import download_name
from sos.blob.store.reader import read_pooled
from sos.blob.store.writer import DirectDisk, Spool, StoredBlob, write_error
from sos.catalog.schema.model import BlobId
from sos.host.cpu.scheduling import sched_yield, set_batch_scheduling
from sos.host.storage.disk_interface import Disk, File

# The total time that one job may yield. Without a bound, resync runs at a fifth of its speed on a
# machine whose cores are saturated.
_YIELDED_S_MAX: Final = 0.025


class SmallBlob(Struct, frozen=True, kw_only=True):
    """The whole data of a blob, with its CRC64NVME.

    Code that keeps the data must take a hold on it in ``ledger``.
    """

    blob_id: BlobId
    data: Buffer
    crc: int
    ledger: BufferLedger = UNCOUNTED

    def as_stored(self) -> StoredBlob:
        """Return the description of a replica of this blob."""
        crc64 = self.crc.to_bytes(8, "big")
        return StoredBlob(blob_id=self.blob_id, size_bytes=len(self.data), crc64=crc64)


def store_batch(spool: Spool, blobs: Sequence[SmallBlob]) -> None:
    """Store all of ``blobs`` durably, for resync.

    Each blob follows the order of ``BlobSink.commit``: write, fsync the file, rename, fsync the
    directory. Writeback of all files starts before the first fsync, so that fsync does most of the
    work for the others; the same holds for the directories. After an error, completed replicas stay
    unreported until an inventory comparison finds them.

    Raises: DiskFull, FatalStop, Unavailable.
    """
    claim = Claim(Purpose.REPAIR, sum(len(blob.data) for blob in blobs))
    with BackgroundJob() as job, _new_files(spool, claim) as batch:
        name = spool.new_name()
        for blob, tail in zip(blobs, [_tail(blob) for blob in blobs], strict=True):
            _, file = batch.create(blob.blob_id, download_name(name, blob.blob_id))
            file.pwrite(blob.data, 0)
            file.pwrite(tail, len(blob.data))
            job.yield_cpu()
        for file in batch.files:
            file.start_writeback()
            job.yield_cpu()
        for file in batch.files:
            file.fsync()
            # The next batch reuses these pages; fresh pages cost more than the write.
            file.drop_cache()
        hit("resync.bundle.synced")
        with batch.syncing_directories():
            while batch.temporary:
                batch.rename_next()
                job.yield_cpu()
            hit("resync.bundle.renamed")


def store_group(spool: Spool, blobs: Sequence[SmallBlob], clock: Clock) -> float:
    """Like ``store_batch``, for blobs that clients wait for.

    Returns the duration of the fastest fsync, in seconds.
    """
    with _new_files(spool, UPLOAD) as batch:
        name = spool.new_name()
        for number, blob in enumerate(blobs):
            path, file = batch.create(blob.blob_id, f"{name}-{number}")
            hit("put.spool.created")
            data = memoryview(blob.data)
            done = _write_direct(spool.disk, path, data)
            file.pwrite(b"".join((data[done:], _tail(blob))), done)
        hit("put.spool.written")
        if len(blobs) > 1:
            for file in batch.files:
                file.start_writeback()
        syncs_s = []
        for file in batch.files:
            before = clock.monotonic()
            file.fsync()
            syncs_s.append(clock.monotonic() - before)
        hit("put.spool.synced")
        with batch.syncing_directories():
            while batch.temporary:
                batch.rename_next()
            hit("put.blob.renamed")
        hit("put.blob.dirsynced")
    return min(syncs_s)


def _write_direct(disk: Disk, path: str, data: memoryview) -> int:
    """Write a full block with direct I/O if that is possible, and return the bytes written.

    A shorter body stays in the page cache, as it is likely to be read soon.
    """
    block = data[:BLOCK_BYTES]
    if len(block) < BLOCK_BYTES or not is_aligned(block) or not isinstance(disk, DirectDisk):
        return 0
    if (direct := disk.open_direct(path)) is None:
        return 0
    with closing(direct):
        try:
            direct.pwrite(block, 0)
        except OSError as error:
            if error.errno != errno.EINVAL:
                raise
            return 0  # Some file systems accept O_DIRECT on open and then reject the write.
    return BLOCK_BYTES


class _NewFiles:
    """The files of one batch or group."""

    def __init__(self, spool: Spool) -> None:
        self.files: list[File] = []
        self.temporary: list[tuple[BlobId, str]] = []  # The files that are not renamed yet.
        self._spool = spool

    def create(self, blob_id: BlobId, name: str) -> tuple[str, File]:
        """Create a temporary file, and return it with its path."""
        path = f"{self._spool.temporary_directory}/{name}"
        self.files.append(self._spool.disk.create(path))
        self.temporary.append((blob_id, path))
        return path, self.files[-1]

    @contextmanager
    def syncing_directories(self) -> Iterator[None]:
        """Close the files, and sync each of their final directories after the block."""
        self.close()  # This frees descriptors for the directories.
        spool = self._spool
        directories = {blob_directory(spool.directory, blob_id) for blob_id, _ in self.temporary}
        with ExitStack() as syncs:
            for directory in sorted(directories):
                syncs.enter_context(spool.disk.syncing_directory(directory))
            yield

    def rename_next(self) -> None:
        blob_id, path = self.temporary[0]
        self._spool.place(path, blob_id)
        del self.temporary[0]

    def close(self) -> None:
        while self.files:
            self.files.pop().close()


@contextmanager
def _new_files(spool: Spool, claim: Claim) -> Iterator[_NewFiles]:
    """Check for space, translate errors, and discard the files that the block does not rename."""
    batch = _NewFiles(spool)
    try:
        spool.check_space(None, claim, 0, 0)
        yield batch
    except OSError as error:
        raise write_error(error, spool.temporary_directory) from error
    finally:
        batch.close()
        for _, path in batch.temporary:
            spool.discard(path)


def _tail(blob: SmallBlob) -> bytes:
    checksums = BlockChecksums()
    checksums.update(blob.data, blob.crc)
    return encode_tail(blob.blob_id, checksums)


def read_batch(
    disk: Disk, directory: str, blob_ids: Sequence[BlobId], *, bytes_max: int
) -> list[SmallBlob]:
    """Return the blobs that are present, valid and at most ``bytes_max`` (up to one block)."""
    contents: list[tuple[BlobId, memoryview]] = []
    found = []
    with BackgroundJob() as job:
        for blob_id in blob_ids:
            job.yield_cpu()
            # The caller diagnoses each omitted blob separately.
            with suppress(OSError), closing(disk.open(blob_path(directory, blob_id))) as file:
                if (count := file.size()) <= file_bytes(bytes_max):
                    contents.append((blob_id, read_pooled(file, count, 0, is_direct=True)))
        # Verify after all reads, because each wait for the disk leaves the CPU caches cold.
        for blob_id, content in contents:
            with suppress(Corruption):
                data, crc = decode_small(content, blob_id)
                found.append(SmallBlob(blob_id=blob_id, data=data, crc=crc))
    return found


class BackgroundJob:
    """A context manager that runs the thread under SCHED_BATCH, so it preempts no other thread.

    See sched(7). It does nothing if the operator chose a scheduling policy, or if a sandbox forbids
    the change.
    """

    __slots__ = ("_is_yielding", "_yielded_s")

    def __init__(self) -> None:
        self._yielded_s = 0.0
        self._is_yielding = False

    def __enter__(self) -> Self:
        self._is_yielding = set_batch_scheduling(is_on=True)
        return self

    def __exit__(self, *_: object) -> None:
        self._stop()

    def yield_cpu(self) -> None:
        """Yield the core to any waiting thread. Call this between steps."""
        if self._is_yielding:
            before = perf_counter()
            sched_yield()
            self._yielded_s += perf_counter() - before
            if self._yielded_s > _YIELDED_S_MAX:
                self._stop()

    def _stop(self) -> None:
        if self._is_yielding:
            self._is_yielding = False
            set_batch_scheduling(is_on=False)
