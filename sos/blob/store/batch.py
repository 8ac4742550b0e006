"""Many small blobs at once on one disk, in one thread job: what they wait for is shared, what each is promised is not.

They are copies that no client waits for: they give way after each step, and leave nothing in the page cache
(docs/decisions/0054).
"""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import ExitStack, closing, suppress
from dataclasses import dataclass

from sos.base.errors import Corruption
from sos.base.failpoints import hit
from sos.blob.store.background_priority import BulkJob
from sos.blob.store.format import BlockChecksums, Buffer, decode_small, encode_tail, file_bytes
from sos.blob.store.layout import blob_directory, blob_path
from sos.blob.store.partial import copy_name
from sos.blob.store.reader import read_pooled
from sos.blob.store.writer import Spool, write_error
from sos.catalog.schema.model import BlobId
from sos.host.disk import Disk, File


@dataclass(frozen=True, slots=True, kw_only=True)
class SmallBlob:
    """All bytes of a blob. ``crc``: CRC64NVME of them."""

    blob_id: BlobId
    data: Buffer
    crc: int


def store_together(spool: Spool, blobs: Sequence[SmallBlob]) -> None:
    """Store all of ``blobs``; when this returns each of them survives power loss.

    Each in the order of ``BlobSink.commit``: write, fsync(file), rename, fsync(directory). The first sync of a file
    carries the others, for the writing of all has begun by then, and so for the directories. A copy that is whole when
    an error ends this stays: nobody was told of it, and a comparison finds it. Raises: DiskFull, FatalStop, Unavailable.
    """
    with BulkJob() as job:
        _store(spool, blobs, job)


def _store(spool: Spool, blobs: Sequence[SmallBlob], job: BulkJob) -> None:
    disk = spool.disk
    written: list[tuple[BlobId, str, File]] = []
    moved = 0
    try:
        spool.check_space(None)
        name = spool.new_name()
        for blob, tail in zip(blobs, [_tail(blob) for blob in blobs], strict=True):
            path = f"{spool.temporary_directory}/{copy_name(name, blob.blob_id)}"
            file = disk.create(path)
            written.append((blob.blob_id, path, file))
            file.pwrite(blob.data, 0)
            file.pwrite(tail, len(blob.data))
            job.give_way()
        for _, _, file in written:
            # Else each sync finds blocks for its file alone, and commits the file system's own journal for them: 1.4 ms
            # a blob instead of 0.5 on a busy disk.
            file.drop_cache()
            job.give_way()
        for _, _, file in written:
            file.fsync()
            file.drop_cache()  # the next bundle gets these pages: fresh ones cost more than the writing
            file.close()  # its directory needs a descriptor
        hit("resync.bundle.synced")
        directories = {blob_directory(spool.directory, blob.blob_id) for blob in blobs}
        with ExitStack() as syncs:
            for directory in sorted(directories):
                syncs.enter_context(disk.syncing_directory(directory))
            for blob_id, path, _ in written:
                disk.rename(path, blob_path(spool.directory, blob_id))
                moved += 1
                job.give_way()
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


def read_together(
    disk: Disk, directory: str, blob_ids: Sequence[BlobId], *, bytes_max: int
) -> list[SmallBlob]:
    """Those of ``blob_ids`` that are here, sound, and not larger than ``bytes_max`` (at most one block)."""
    contents: list[tuple[BlobId, memoryview]] = []
    found = []
    with BulkJob() as job:
        for blob_id in blob_ids:
            job.give_way()
            # The reason is found by a look at this one alone.
            with suppress(OSError), closing(disk.open(blob_path(directory, blob_id))) as file:
                if (count := file.size()) <= file_bytes(bytes_max):
                    contents.append((blob_id, read_pooled(file, count, 0, is_direct=True)))
        # Apart from the reads: each wait for the disk leaves the processor's caches cold.
        for blob_id, content in contents:
            with suppress(Corruption):
                data, crc = decode_small(content, blob_id)
                found.append(SmallBlob(blob_id=blob_id, data=data, crc=crc))
    return found
