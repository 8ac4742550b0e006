"""Writes one blob to the local disk. The result is a durable file or no file at all."""

import asyncio
import errno
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from types import TracebackType
from typing import Final, Protocol, Self, runtime_checkable

from msgspec import Struct, field

from sos.base.errors import EXIT_DISK, DiskFull, FatalStop, Unavailable, forget_frames, shortage_of
from sos.base.failpoints import hit
from sos.base.free_space import UPLOAD, Claim
from sos.base.limits import BLOCK_BYTES, MIB
from sos.blob.rate_limit import Throttle
from sos.blob.store.buffer_ledger import UNCOUNTED, BufferLedger, Hold, release_all
from sos.blob.store.buffers import PAGE_BYTES, is_aligned
from sos.blob.store.disk_threads import DiskLost, DiskThreads
from sos.blob.store.format import BlockChecksums, Buffer, block_count, block_size, encode_tail
from sos.blob.store.layout import blob_directory, blob_paths
from sos.blob.store.partial import CorruptPartialDownload, PartialDownloads, download_name
from sos.catalog.schema.model import BlobId
from sos.host.storage.disk_interface import Disk, File
from sos.host.storage.io_errors import has_damaged_inode, is_disk_fault

FLUSH_BYTES: Final = 1 * MIB  # A smaller body is written, synced and renamed in one thread job.
_LATER_FLUSH_BYTES: Final = 3 * MIB  # After the first block, blocks share a thread job.
QUEUED_BYTES_MAX: Final = 4 * MIB  # Above this, ``write`` waits for the disk.
# Once all bodies together buffer this much, each flushes immediately. Otherwise many bodies could
# each hold less than one flush and wait for memory forever, which on the smallest machine would
# happen at 16 MiB (``sos.blob.upload_memory``).
_SCARCE_BYTES: Final = 8 * MIB
# A resync replica syncs each block, because the next fsync of a client's write would otherwise have
# to flush it from the disk's cache. When the disk falls behind, this many bytes are written without
# syncing.
_UNSYNCED_BYTES: Final = 64 * MIB
# Rereading a block of a partial download costs this fraction of its size in rate-limit tokens.
_REREAD_COST_DIVISOR: Final = 32


class StoredBlob(Struct, frozen=True, kw_only=True):
    """A blob that is durable on the local disk. ``crc64`` is its CRC64NVME, as 8 raw bytes."""

    blob_id: BlobId
    size_bytes: int
    crc64: bytes


@runtime_checkable
class DirectDisk(Protocol):
    """A disk that supports direct I/O.

    Direct I/O writes a large body with a fraction of the CPU time, because no cache pages have to
    be allocated, filled and written back. Its throughput also stays steady when the page cache is
    under pressure.
    """

    def open_direct(self, path: str) -> File | None:
        """Open ``path`` for direct I/O, or return None if the file system does not support it."""
        ...


class Spool(Struct, frozen=True, kw_only=True):
    """The resources that all sinks of one process share."""

    disk: Disk
    directory: str
    temporary_directory: str
    threads: DiskThreads
    new_name: Callable[[], str]
    # Takes a file's id and claim, and its size before and after the next write. Raises DiskFull.
    check_space: Callable[[BlobId | None, Claim, int, int], None]
    partials: PartialDownloads
    undiscarded: deque[str] = field(default_factory=deque)
    damaged: set[BlobId] = set()  # The blobs with a known damaged inode.

    def place(self, temporary: str, blob_id: BlobId) -> None:
        """Rename a finished file to the name of its blob. Raises: OSError."""
        path, second_path = blob_paths(self.directory, blob_id)
        try:
            self.disk.rename(temporary, second_path if blob_id in self.damaged else path)
        except OSError as error:
            if not (is_disk_fault(error) and has_damaged_inode(self.disk, path)):
                raise
            self.disk.rename(temporary, second_path)

    def discard(self, path: str) -> None:
        """Unlink a temporary file, from any thread. On failure, queue it in ``undiscarded``."""
        try:
            self.disk.unlink(path)
        except FileNotFoundError:
            return
        except OSError:
            self.undiscarded.append(path)


class BlobSink:
    """Writes one blob. Leaving the ``async with`` block before ``commit`` discards the data.

    If a resync replica (``is_resync``) is cancelled or loses its source, its data is kept for
    ``resume``.

    Only one task may use a sink at a time. Pieces are held by reference until they are written, so
    a buffer must not change after ``write``.
    """

    unsent_bytes: Final = 0  # A local sink buffers nothing for a peer.

    def __init__(
        self,
        spool: Spool,
        blob_id: BlobId,
        *,
        is_resync: bool = False,
        claim: Claim = UPLOAD,
        choose_again: Callable[[], Spool] | None = None,
    ) -> None:
        """``choose_again`` confirms or replaces ``spool`` just before the file is created."""
        self._spool = spool
        self._choose_again = choose_again
        self._blob_id = blob_id
        self._is_copy = is_resync
        self._claim = claim
        self._checksums = BlockChecksums()
        self._queued: list[Buffer] = []
        self._queued_bytes = 0
        self._ledger = UNCOUNTED
        # The ledger's holds on ``_queued``. A thread job takes them over with the pieces.
        self._holds: list[Hold] = []
        self._syncs_from = FLUSH_BYTES  # The size from which a resync replica syncs each block.
        self._job: asyncio.Future[None] | None = None
        self._error: BaseException | None = None
        # Only one thread job at a time uses the following fields.
        self._file: File | None = None
        self._direct: File | None = None
        self._temporary = ""
        self._offset = 0
        self._kept = False

    @property
    def size_bytes(self) -> int:
        """The number of bytes accepted so far."""
        return self._checksums.size_bytes

    @property
    def crc64(self) -> bytes:
        """The CRC64NVME of the bytes accepted so far, as 8 raw bytes."""
        return self._checksums.crc64.to_bytes(8, "big")

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        if not self._kept:
            ended_early = isinstance(error, asyncio.CancelledError | Unavailable)
            await self.abort(keeps=self._is_copy and ended_early)

    async def resume(self, size_bytes: int, throttle: Throttle) -> int:
        """Resume a partial download of a blob of ``size_bytes``, and return the bytes kept.

        The result is the full size or a whole number of blocks. The kept data is reread but not
        verified, so the caller must compare ``crc64`` before ``commit``.

        Raises: CorruptPartialDownload, Unavailable.
        """
        await self._in_thread(self._take_partial)
        if self._file is None:
            return 0
        found = self._file.size()
        kept = size_bytes if found >= size_bytes else found - found % BLOCK_BYTES
        for index in range(block_count(kept)):
            count = block_size(kept, index)
            await self._in_thread(partial(self._reread, count))
            await throttle(count // _REREAD_COST_DIVISOR)
        return kept

    async def write(
        self, data: Buffer, crc: int | None = None, ledger: BufferLedger = UNCOUNTED
    ) -> None:
        """Queue the next piece. This waits only if more than ``QUEUED_BYTES_MAX`` is queued.

        ``crc`` is the CRC64NVME of ``data``, if known. ``data`` counts in ``ledger`` until it has
        been written or discarded. Raises: DiskFull, FatalStop, Unavailable.
        """
        self._checksums.update(data, crc)
        self._ledger = ledger
        self._holds.append(ledger.hold(data))
        self._queued.append(data)
        self._queued_bytes += len(data)
        is_first = self._queued_bytes == self.size_bytes
        flush_bytes = FLUSH_BYTES if is_first or self._is_copy else _LATER_FLUSH_BYTES
        if self._queued_bytes >= flush_bytes or ledger.held_bytes > _SCARCE_BYTES:
            self._start_flush()
        while self._queued_bytes > QUEUED_BYTES_MAX:
            self._syncs_from = self.size_bytes + _UNSYNCED_BYTES
            assert self._job is not None
            await asyncio.wait((self._job,))
            self._start_flush()
        if self._error is not None:
            raise self._error

    async def commit(self) -> StoredBlob:
        """Finish the blob. When this returns, the blob survives a power loss.

        The order is write, fsync the file, rename, fsync the directory. Raises: as ``write``; the
        blob then does not count as stored.
        """
        await self._wait_for_job()
        if self._error is not None:
            raise self._error
        self._confirm_disk()
        await asyncio.shield(self._submit_queued(self._write_and_seal))
        self._job = None
        self._kept = True
        return StoredBlob(
            blob_id=self._blob_id,
            size_bytes=self._checksums.size_bytes,
            crc64=self.crc64,
        )

    async def _in_thread(self, work: Callable[[], None]) -> None:
        """Run ``work`` in a thread. The job outlives a cancelled caller; ``abort`` waits for it."""
        self._job = self._spool.threads.submit(work)
        await asyncio.shield(self._job)
        self._job = None

    async def abort(self, *, keeps: bool = False) -> None:
        """Discard the incomplete file, or with ``keeps`` save it for ``resume``.

        A file that was already renamed is complete and stays, because an inventory comparison may
        have counted it. If it is unreferenced, garbage collection removes it.
        """
        self._discard_queued()
        removal = asyncio.ensure_future(self._abort(keeps=keeps))
        try:
            await asyncio.shield(removal)
        except asyncio.CancelledError:
            await removal  # The file must be removed even if the caller is cancelled twice.
            raise

    async def _abort(self, *, keeps: bool) -> None:
        await self._wait_for_job()
        self._error = None  # Its traceback has the pieces and this sink, which would be a cycle.
        if self._file is not None or self._temporary:
            with suppress(DiskLost):  # The job still runs, but nothing waits for a lost disk.
                await self._spool.threads.submit(self._remove, keeps=keeps)

    async def _wait_for_job(self) -> None:
        """Wait until no thread job is running, and store any error in ``_error``."""
        while (job := self._job) is not None:
            await asyncio.wait((job,))
            if self._job is job:
                self._reap()

    def _start_flush(self) -> None:
        """Submit the queued pieces, unless a job is running. One job at a time preserves order."""
        if self._job is not None:
            if not self._job.done():
                return
            self._reap()
        self._confirm_disk()
        if self._error is not None:
            self._discard_queued()
        elif self._queued:
            syncs = self._is_copy and self.size_bytes >= self._syncs_from
            job = self._submit_queued(partial(self._write_pieces, syncs=syncs))
            job.add_done_callback(self._flush_queued)

    def _submit_queued(self, write: Callable[[list[Buffer]], None]) -> asyncio.Future[None]:
        """Pass the queued pieces to ``write`` in a thread, and hold them until that job ends."""
        self._job = self._spool.threads.submit(write, self._queued)
        holds = self._holds
        self._job.add_done_callback(lambda _: release_all(holds))
        self._queued = []
        self._holds = []
        self._queued_bytes = 0
        return self._job

    def _discard_queued(self) -> None:
        release_all(self._holds)
        self._queued = []
        self._holds = []
        self._queued_bytes = 0

    def _confirm_disk(self) -> None:
        """Leave a disk that stopped taking blobs while the first bytes arrived. Raises: DiskFull.

        A drain cannot see a sink that has no file yet, and so does not wait for it.
        """
        if self._choose_again is not None and not self._temporary:
            self._spool = self._choose_again()
        self._choose_again = None

    def _flush_queued(self, job: asyncio.Future[None]) -> None:
        """Flush the pieces queued meanwhile if memory is scarce, as the writer may be waiting."""
        if job is self._job and self._queued and self._ledger.held_bytes > _SCARCE_BYTES:
            self._start_flush()

    def _reap(self) -> None:
        assert self._job is not None
        error = self._job.exception()
        self._job = None
        if isinstance(error, DiskFull | Unavailable):
            forget_frames(error)
        self._error = self._error or error

    # --- in a thread ------------------------------------------------------------------------------
    def _take_partial(self) -> None:
        spool = self._spool
        temporary = self._new_temporary()
        if not spool.partials.take(self._blob_id, temporary):
            return
        self._temporary = temporary
        try:
            self._file = spool.disk.open(temporary, writable=True)
            self._open_direct()
        except OSError as error:
            raise _partial_error(error, temporary) from error

    def _reread(self, count: int) -> None:
        """Reread the next ``count`` bytes from the disk.

        After a failed fsync, the page cache may still show data that was lost.
        """
        assert self._file is not None
        self._file.drop_cache()
        try:
            self._checksums.update(self._file.pread(count, self._offset))
        except OSError as error:
            raise _partial_error(error, self._temporary) from error
        self._offset += count

    def _new_temporary(self) -> str:
        spool = self._spool
        name = self._spool.new_name()
        if self._is_copy:
            name = download_name(name, self._blob_id)
        return f"{spool.temporary_directory}/{name}"

    def _open_direct(self) -> None:
        if isinstance(self._spool.disk, DirectDisk):
            self._direct = self._spool.disk.open_direct(self._temporary)

    def _write_pieces(self, pieces: list[Buffer], *, syncs: bool) -> None:
        try:
            self._append(pieces, is_whole=False)
            if syncs:
                assert self._file is not None
                self._file.fdatasync()
        except OSError as error:
            raise write_error(error, self._temporary or self._spool.temporary_directory) from error

    def _append(self, pieces: list[Buffer], *, is_whole: bool) -> None:
        spool = self._spool
        stop = self._offset + sum(map(len, pieces))
        spool.check_space(self._blob_id, self._claim, self._offset, stop)
        if self._file is None:
            self._temporary = self._new_temporary()
            self._file = spool.disk.create(self._temporary)
            hit("put.spool.created")
            # A single-block body stays in the page cache, as it is likely to be read soon.
            if not is_whole:
                self._open_direct()
        for piece in pieces:
            if self._direct is not None and self._offset % PAGE_BYTES == 0 and is_aligned(piece):
                self._write_direct(self._direct, piece)
            else:
                self._file.pwrite(piece, self._offset)
            self._offset += len(piece)

    def _write_direct(self, direct: File, piece: Buffer) -> None:
        assert self._file is not None
        try:
            direct.pwrite(piece, self._offset)
        except OSError as error:
            if error.errno != errno.EINVAL:
                raise
            # Some file systems accept O_DIRECT on open and then reject the write.
            direct.close()
            self._direct = None
            self._file.pwrite(piece, self._offset)

    def _close_files(self) -> None:
        for file in (self._file, self._direct):
            if file is not None:
                file.close()

    def _write_and_seal(self, pieces: list[Buffer]) -> None:
        disk = self._spool.disk
        directory = self._spool.directory
        try:
            self._append(pieces, is_whole=True)
            assert self._file is not None
            tail = encode_tail(self._blob_id, self._checksums)
            self._file.pwrite(tail, self._offset)
            if self._is_copy:
                # The resumed partial download may have been longer.
                self._file.truncate(self._offset + len(tail))
            hit("put.spool.written")
            self._file.fsync()
            hit("put.spool.synced")
            with disk.syncing_directory(blob_directory(directory, self._blob_id)):
                self._spool.place(self._temporary, self._blob_id)
                self._temporary = ""
                hit("put.blob.renamed")
            hit("put.blob.dirsynced")
        except OSError as error:
            raise write_error(error, self._temporary) from error
        finally:
            self._close_files()

    def _remove(self, *, keeps: bool) -> None:
        self._close_files()
        with suppress(OSError):  # A partial download that cannot be kept is discarded.
            if keeps and self._temporary and self._spool.partials.keep(self._temporary):
                return
        if self._temporary:
            self._spool.discard(self._temporary)


def _partial_error(error: OSError, path: str) -> Exception:
    """Translate an OSError on a partial download. Such an error is never fatal."""
    return shortage_of(error) or CorruptPartialDownload(f"{path} cannot be read: {error.strerror}")


def write_error(error: OSError, path: str) -> Exception:
    """Translate an OSError from a write.

    A shortage of space, descriptors or memory is temporary. Any other error stops the process.
    """
    if isinstance(error, DiskFull):
        return error
    return shortage_of(error) or FatalStop(
        f"write of {error.filename or path} failed: {error.strerror}", exit_code=EXIT_DISK
    )
