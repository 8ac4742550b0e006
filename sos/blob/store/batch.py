"""Reads or writes many small replicas in one thread job, for resync.

The replicas share their waits for the disk, and each gets the usual durability. No client waits for
them, so the job yields the CPU after each step and leaves nothing in the page cache.
"""

from __future__ import annotations

import ctypes
import os
from collections.abc import Sequence
from contextlib import ExitStack, closing, suppress
from time import perf_counter
from typing import Final, Self

from sos.base.errors import Corruption
from sos.base.failpoints import hit
from sos.base.values import value
from sos.blob.store.format import BlockChecksums, Buffer, decode_small, encode_tail, file_bytes
from sos.blob.store.layout import blob_directory, blob_path
from sos.blob.store.partial import download_name
from sos.blob.store.reader import read_pooled
from sos.blob.store.writer import Spool, write_error
from sos.catalog.schema.model import BlobId
from sos.host.disk_interface import Disk, File

# This goes through the C library because ``os.sched_yield`` holds the GIL in Python 3.11. A thread
# with a low nice priority would also hold the GIL while it waits for a core.
sched_yield: Final = ctypes.CDLL(None).sched_yield
# The total time that one job may yield. Without a bound, resync runs at a fifth of its speed on a
# machine whose cores are saturated.
_YIELDED_S_MAX: Final = 0.025


@value()
class SmallBlob:
    """The whole data of a blob, with its CRC64NVME."""

    blob_id: BlobId
    data: Buffer
    crc: int


def store_batch(spool: Spool, blobs: Sequence[SmallBlob]) -> None:
    """Store all of ``blobs`` durably.

    Each blob follows the order of ``BlobSink.commit``: write, fsync the file, rename, fsync the
    directory. Writeback of all files starts before the first fsync, so that fsync does most of the
    work for the others; the same holds for the directories. After an error, completed replicas stay
    unreported until an inventory comparison finds them.

    Raises: DiskFull, FatalStop, Unavailable.
    """
    with BackgroundJob() as job:
        _store(spool, blobs, job)


def _store(spool: Spool, blobs: Sequence[SmallBlob], job: BackgroundJob) -> None:
    disk = spool.disk
    written: list[tuple[BlobId, str, File]] = []
    moved = 0
    try:
        spool.check_space(None)
        name = spool.new_name()
        for blob, tail in zip(blobs, [_tail(blob) for blob in blobs], strict=True):
            path = f"{spool.temporary_directory}/{download_name(name, blob.blob_id)}"
            file = disk.create(path)
            written.append((blob.blob_id, path, file))
            file.pwrite(blob.data, 0)
            file.pwrite(tail, len(blob.data))
            job.yield_cpu()
        for _, _, file in written:
            # This starts writeback. Without it, each fsync allocates blocks for one file and
            # commits the file system's journal, which triples the time per blob on a busy disk.
            file.drop_cache()
            job.yield_cpu()
        for _, _, file in written:
            file.fsync()
            # The next batch reuses these pages; fresh pages cost more than the write.
            file.drop_cache()
            file.close()  # Free a descriptor for the directory.
        hit("resync.bundle.synced")
        directories = {blob_directory(spool.directory, blob.blob_id) for blob in blobs}
        with ExitStack() as syncs:
            for directory in sorted(directories):
                syncs.enter_context(disk.syncing_directory(directory))
            for blob_id, path, _ in written:
                disk.rename(path, blob_path(spool.directory, blob_id))
                moved += 1
                job.yield_cpu()
            hit("resync.bundle.renamed")
    except OSError as error:
        raise write_error(error, spool.temporary_directory) from error
    finally:
        for _, _, file in written:
            file.close()
        for _, path, _ in written[moved:]:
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
        with suppress(OSError):
            if os.sched_getscheduler(0) == os.SCHED_OTHER:
                os.sched_setscheduler(0, os.SCHED_BATCH, os.sched_param(0))
                self._is_yielding = True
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
            with suppress(OSError):
                os.sched_setscheduler(0, os.SCHED_OTHER, os.sched_param(0))
