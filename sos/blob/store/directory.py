"""One blob directory: durable writes, verified reads, scans, quarantine and deletion.

Several gateways share the directory, so no state that another process needs is kept in memory.
"""

import asyncio
import errno
from bisect import bisect_right
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from contextlib import ExitStack, closing, suppress
from typing import Final

from sos.base.disk_health import BUSY_S
from sos.base.errors import Corruption, DiskFull, StartRefused, shortage_of
from sos.base.failpoints import hit
from sos.base.free_space import UPLOAD, Claim, EncodingRoom, Purpose
from sos.base.limits import BLOB_RESERVE_BYTES
from sos.base.reporting.telemetry import log
from sos.base.timing.clock import Clock, IdSource, SystemClock, SystemIds
from sos.blob.rpc.pins import Pins
from sos.blob.store.batch import SmallBlob, read_batch, store_batch
from sos.blob.store.cached_reader import CachedRange, cached_reader_for
from sos.blob.store.disk_threads import DiskThreads, await_uncancelled
from sos.blob.store.group_commit import GroupCommit
from sos.blob.store.inventory import SortedIds
from sos.blob.store.layout import (
    FAN_OUT,
    PINS,
    QUARANTINE,
    SECOND_SUFFIX,
    TEMPORARY,
    blob_directory,
    blob_id_of_name,
    blob_paths,
    is_present,
    write_test_file,
)
from sos.blob.store.partial import PartialDownloads
from sos.blob.store.quarantine import Quarantine, QuarantinedFile
from sos.blob.store.reader import BlobFile, DamagedInode, OpenedFile, open_replica
from sos.blob.store.writer import BlobSink, Spool, StoredBlob, write_error
from sos.catalog.schema.model import BlobId
from sos.host.storage.disk import SystemDisk, free_bytes, subtract_uncommitted
from sos.host.storage.disk_interface import Disk, Lock
from sos.host.storage.io_errors import is_disk_fault, is_no_space
from sos.host.storage.volumes import Volume, volume_of

THREADS: Final = 8  # The threads wait for the disk, so there may be more of them than cores.
BULK_THREADS: Final = 2  # One fsync covers many files, and more threads would delay clients.


class BlobDirectory:
    """One process's handle on a blob directory. The constructor blocks to create a lock file."""

    def __init__(
        self,
        directory: str,
        *,
        new_threads: Callable[[int, str], DiskThreads],
        disk: Disk | None = None,
        clock: Clock | None = None,
        ids: IdSource | None = None,
        threads: int = THREADS,
        reserve_bytes: int = BLOB_RESERVE_BYTES,
    ) -> None:
        """``new_threads`` makes a pool from its size and name, and decides what a disk error does.

        Raises: OSError if ``prepare_directories`` has not been run.
        """
        self._directory = directory
        self._disk = disk or SystemDisk()
        self._cached = cached_reader_for(directory) if isinstance(self._disk, SystemDisk) else None
        # The directory from which the gateways of other drives may read cached files, or "".
        self.cached_path: Final = directory if self._cached else ""
        self._ids = ids or SystemIds()
        self._reserve_bytes = reserve_bytes
        self._volume = volume_of(directory) if isinstance(self._disk, SystemDisk) else Volume()
        self.encoding_room = EncodingRoom()  # As of the start of the latest upload.
        self.room_bytes = 0  # The last result of ``free_bytes``.
        self._threads = new_threads(threads, "blob")
        # Unlinking a file of several GiB can take a second, and must not delay reads and writes.
        self._slow_threads = new_threads(1, "blob-slow")
        # Scanning millions of files takes minutes, and must not delay quarantine or unlinking.
        self._scanning = new_threads(1, "blob-scan")
        self.listed_count = 0  # The subdirectories scanned so far, as a sign of progress.
        # Resync has its own threads, so that client I/O does not queue behind its fsyncs.
        self._bulk = new_threads(BULK_THREADS, "blob-bulk")
        self._quarantine_directory = Quarantine(self._disk, directory)
        self._pins = Pins(directory, clock or SystemClock(), self._has_file)
        self._partials = PartialDownloads(self._disk, directory, has_room=self.has_room)
        self._token = self._new_name()
        try:
            self._lock = self._claim_temporary_directory()
        except DiskFull:
            self._remove_leftovers()  # An interrupted upload may have used the last free blocks.
            self._lock = self._claim_temporary_directory()
        self.spool = Spool(
            disk=self._disk,
            directory=directory,
            temporary_directory=f"{directory}/{TEMPORARY}/{self._token}",
            threads=self._threads,
            new_name=self._new_name,
            check_space=self._check_space,
            partials=self._partials,
        )
        self.groups = GroupCommit(self.spool, clock or SystemClock(), threads=threads)
        # For each directory, a hash of the ids that a scan has made durable.
        self._synced_hashes: dict[str, int] = {}

    def _claim_temporary_directory(self) -> Lock:
        """Create this process's temporary directory.

        The lock is taken first, because a directory without a held lock counts as abandoned.
        """
        path = f"{self._directory}/{TEMPORARY}/{self._token}"
        lock = self._disk.lock(path + ".lock")
        try:
            self._disk.mkdir(path)
        except DiskFull:
            # The start is retried, so do not accumulate lock files.
            self._disk.unlink(path + ".lock")
            lock.close()
            raise
        return lock

    def _new_name(self) -> str:
        return self._ids.random_bytes(8).hex()

    def is_behind(self, seconds: float) -> bool:
        """Return whether a read or write has been pending on this disk for ``seconds``."""
        return self._threads.is_behind(seconds) or self.groups.is_behind(seconds)

    async def is_present(self) -> bool:
        """Return False if the directory is gone, or is only an empty mount point."""
        return await self._threads.submit(self._disk.is_directory, f"{self._directory}/{PINS}")

    # --- write, read ------------------------------------------------------------------------------
    def create(
        self,
        blob_id: BlobId,
        *,
        is_resync: bool = False,
        claim: Claim = UPLOAD,
        choose_again: Callable[[], BlobDirectory] | None = None,
    ) -> BlobSink:
        """Return a sink for a new blob, or with ``is_resync`` for a resync replica.

        The disk is not touched until the first data is flushed. ``choose_again`` then returns the
        directory that gets the file.
        """
        spool = None if choose_again is None else lambda: choose_again().spool
        return BlobSink(self.spool, blob_id, is_resync=is_resync, claim=claim, choose_again=spool)

    def read_cached(self, blob_id: BlobId, start: int, stop: int) -> CachedRange | None:
        """Return a verified range if that needs no disk access, and otherwise None."""
        if self._cached is None or self.is_behind(BUSY_S):
            return None
        return self._cached.read(blob_id, start, stop)

    async def open(
        self,
        blob_id: BlobId,
        *,
        size_bytes: int | None = None,
        crc64: bytes | None = None,
        from_disk: bool = False,
        is_direct: bool = False,
    ) -> BlobFile:
        """Open the local replica and verify its footer and block table.

        ``size_bytes`` and ``crc64`` are the values that the catalog expects. ``from_disk`` evicts
        the file from the page cache first. ``is_direct`` bypasses the cache, so that data read only
        once does not evict data that clients use.

        Raises: FileNotFoundError, Corruption, Unavailable (the file cannot be read now).
        """
        opened = await _await_opened(
            self._threads.submit(self._open, blob_id, from_disk=from_disk, is_direct=is_direct)
        )
        file = BlobFile(opened, self._threads, blob_id)
        wrong_size = size_bytes is not None and file.size_bytes != size_bytes
        wrong_crc = crc64 is not None and file.crc64 != crc64
        if wrong_size or wrong_crc:
            file.close()
            raise Corruption(f"blob {blob_id.hex()}: size or checksum differs from the catalog")
        return file

    def _open(
        self, blob_id: BlobId, *, from_disk: bool = False, is_direct: bool = False
    ) -> OpenedFile:
        try:
            return open_replica(
                self._disk, self._directory, blob_id, from_disk=from_disk, is_direct=is_direct
            )
        except DamagedInode:
            self._note_damaged(blob_id)
            raise

    def _files_of(self, blob_id: BlobId) -> Iterator[str]:
        """Yield the paths of the blob's files, except one with a damaged inode."""
        for path in blob_paths(self._directory, blob_id):
            try:
                if self._disk.exists(path):
                    yield path
            except OSError as error:
                if not is_disk_fault(error):
                    raise
                self._note_damaged(blob_id)

    def _has_file(self, blob_id: BlobId) -> bool:
        return any(self._files_of(blob_id))

    def _note_damaged(self, blob_id: BlobId) -> None:
        """Accept a damaged inode as the loss of one replica. Raises: FatalStop, Unavailable.

        On a failed disk every inode looks damaged, so a synced write must succeed first.
        """
        if blob_id not in self.spool.damaged:
            try:
                write_test_file(self._disk, self._directory)
            except OSError as error:
                raise write_error(error, self._directory) from error
            self.spool.damaged.add(blob_id)
            log.error("blob.inode.damaged", path=blob_paths(self._directory, blob_id)[0])

    async def open_any(self, blob_id: BlobId, *, crc64: bytes, index: int) -> BlobFile:
        """Open any replica, including a quarantined one, whose block ``index`` is intact.

        ``crc64`` is the catalog's checksum of the whole blob. Raises: FileNotFoundError,
        Unavailable (the file cannot be read now).
        """
        opened = await _await_opened(self._threads.submit(self._open_any, blob_id, crc64, index))
        return BlobFile(opened, self._threads, blob_id)

    def _open_any(self, blob_id: BlobId, crc64: bytes, index: int) -> OpenedFile:
        for path in (*self._files_of(blob_id), *self._quarantine_directory.of(blob_id)):
            with suppress(FileNotFoundError, Corruption), ExitStack() as stack:
                opened = OpenedFile(self._disk, path, blob_id)
                stack.callback(opened.close)
                layout = opened.layout
                if layout.crc64.to_bytes(8, "big") == crc64 and index < layout.block_count:
                    opened.read_block(index)
                    stack.pop_all()
                    return opened
        raise FileNotFoundError(
            f"blob {blob_id.hex()}: no local replica has an intact block {index}"
        )

    async def exists(self, blob_id: BlobId) -> bool:
        """Return whether the blob's file durably exists, without verifying it.

        Raises: Unavailable, FatalStop.
        """
        return await self._threads.submit(self._exists, blob_id)

    def _exists(self, blob_id: BlobId) -> bool:
        if not self._has_file(blob_id):
            return False
        # Another gateway may have died between its rename and its directory fsync.
        self._sync_directory(blob_directory(self._directory, blob_id))
        return True

    # --- batches ----------------------------------------------------------------------------------
    async def absent(self, blob_ids: Sequence[BlobId]) -> list[BlobId]:
        """Return the blobs that have no file. Nothing is verified. Raises: Unavailable."""
        return await self._threads.submit(self._absent, blob_ids)

    def _absent(self, blob_ids: Sequence[BlobId]) -> list[BlobId]:
        return [blob_id for blob_id in blob_ids if not self._has_file(blob_id)]

    async def absent_without_partial(self, blob_ids: Sequence[BlobId]) -> list[BlobId]:
        """Return the blobs that have neither a file nor a partial download."""
        return await self._threads.submit(
            lambda: [
                blob_id for blob_id in self._absent(blob_ids) if not self._partials.has(blob_id)
            ]
        )

    async def has_complete_download(self, blob_id: BlobId, size_bytes: int) -> bool:
        """Return whether a download seems complete but resync has not verified it yet.

        Raises: Unavailable.
        """
        return await self._threads.submit(self._has_complete_download, blob_id, size_bytes)

    def _has_complete_download(self, blob_id: BlobId, size_bytes: int) -> bool:
        try:
            return self._partials.has_all(blob_id, size_bytes)
        except OSError as error:
            if shortage := shortage_of(error):
                raise shortage from error
            return False  # Nothing depends on partial downloads.

    async def absent_everywhere(self, blob_ids: Sequence[BlobId]) -> list[BlobId]:
        """Return the blobs that have no file, no partial download and no quarantined replica.

        The quarantine is checked last, because a file may move there meanwhile.
        """
        absent = await self.absent_without_partial(blob_ids)
        return await self._threads.submit(
            lambda: [
                blob_id for blob_id in absent if not any(self._quarantine_directory.of(blob_id))
            ]
        )

    async def read_small(self, blob_ids: Sequence[BlobId], *, bytes_max: int) -> list[SmallBlob]:
        """Return the blobs that are present, valid and at most ``bytes_max`` (up to one block)."""
        return await self._bulk.submit(
            read_batch, self._disk, self._directory, blob_ids, bytes_max=bytes_max
        )

    async def store_small(self, blobs: Sequence[SmallBlob]) -> None:
        """Store all of ``blobs`` durably. Raises: DiskFull, FatalStop, Unavailable."""
        # Finish even if cancelled, so that no later pull sees half-written files.
        await await_uncancelled(self._bulk.submit(store_batch, self.spool, blobs))

    def _verify(self, blob_id: BlobId) -> StoredBlob:
        """Re-read and verify the whole replica from the disk, bypassing cached pages.

        Raises: FileNotFoundError, Corruption, Unavailable (the file cannot be read now).
        """
        opened = self._open(blob_id, from_disk=True)
        try:
            opened.verify_all()
        finally:
            opened.close()
        return StoredBlob(
            blob_id=blob_id,
            size_bytes=opened.layout.size_bytes,
            crc64=opened.layout.crc64.to_bytes(8, "big"),
        )

    # --- quarantine, drop, pins -------------------------------------------------------------------
    async def quarantine(
        self, blob_id: BlobId, *, size_bytes: int | None = None, crc64: bytes | None = None
    ) -> bool:
        """Move a corrupt replica to quarantine. Return False if it is missing or turns out valid.

        The file is verified again first, because a valid replica may have replaced the corrupt one.
        The caller holds the blob's lock.

        Raises: Unavailable if the file cannot be read now; it then stays in place.
        """
        return await await_uncancelled(
            self._slow_threads.submit(self._quarantine, blob_id, size_bytes, crc64)
        )

    def _quarantine(self, blob_id: BlobId, size_bytes: int | None, crc64: bytes | None) -> bool:
        try:
            found = self._verify(blob_id)
        except FileNotFoundError:
            return False
        except Corruption:
            found = None
        is_valid = (
            found is not None
            and size_bytes in (None, found.size_bytes)
            and crc64 in (None, found.crc64)
        )
        if is_valid or (path := next(self._files_of(blob_id), None)) is None:
            return False
        try:
            self._quarantine_directory.take(blob_id, path)
        except FileNotFoundError:
            return False
        except OSError as error:
            raise write_error(error, path) from error
        # The corrupt file must not reappear after a crash once it has been reported lost.
        self._sync_directory(blob_directory(self._directory, blob_id))
        return True

    async def quarantined(self) -> list[QuarantinedFile]:
        """List all quarantined files."""
        return await self._slow_threads.submit(self._quarantine_directory.list_files)

    async def renumber_quarantined(self) -> None:
        """Renumber the files that an older release quarantined. Runs when the node starts."""
        await self._slow_threads.submit(self._quarantine_directory.renumber)

    async def remove_quarantined(self, files: Sequence[QuarantinedFile]) -> None:
        """Delete quarantined files, given in the order of ``quarantined``.

        Raises: OSError, Unavailable.
        """
        await self._slow_threads.submit(self._quarantine_directory.remove, files)

    async def drop(self, blob_id: BlobId) -> bool:
        """Unlink a blob's file. Return False if it is pinned, and True if it is gone.

        The caller must know that the file is no longer needed. Nothing here reads the catalog.
        """
        return await self._slow_threads.submit(self._drop, blob_id)

    def _drop(self, blob_id: BlobId) -> bool:
        # Unlinking a large file is slow, and the pins' lock blocks all readers that need a pin. The
        # file is therefore only renamed under that lock, and unlinked afterwards. The temporary
        # name depends only on the id, so a retry finds a file that could not be unlinked.
        temporary = f"{self.spool.temporary_directory}/dropped-{blob_id.hex()}"
        with self._pins.unpinned(blob_id) as is_unpinned:
            if not is_unpinned:
                return False
            hit("gc.before_unlink")
            for path in self._files_of(blob_id):
                try:
                    self._disk.rename(path, temporary)
                except OSError as error:
                    if not is_no_space(error) and not isinstance(error, FileNotFoundError):
                        raise write_error(error, temporary) from error
                    # There is no space for a new name, or the temporary directory was removed.
                    self._unlink(path)
        if is_present(self._disk, temporary):
            self._unlink(temporary)
        return True

    def _unlink(self, path: str) -> None:
        try:
            self._disk.unlink(path)
        except FileNotFoundError:
            return
        except OSError as error:
            raise write_error(error, path) from error

    async def pin(self, blob_ids: list[BlobId]) -> list[BlobId]:
        """Protect the blobs that are present from ``drop`` for 30 s, and return them."""
        return await self._threads.submit(self._pins.pin, blob_ids)

    async def remove_expired_pins(self) -> None:
        """Delete the files of expired pins. Raises: Unavailable."""
        await self._slow_threads.submit(self._pins.remove_expired)

    # --- scan -------------------------------------------------------------------------------------
    async def list_ids(
        self, names: Sequence[str], after: bytes, through: bytes
    ) -> list[tuple[str, SortedIds | OSError]]:
        """Return each subdirectory's ids above ``after`` and up to ``through``, or its error.

        Unlike ``scan``, this syncs nothing, so a cached directory does not wake the disk.
        """
        return await self._scanning.submit(
            lambda: [(name, self._list_ids(name, after.hex(), through.hex())) for name in names]
        )

    def _list_ids(self, name: str, after: str, through: str) -> SortedIds | OSError:
        path = f"{self._directory}/{name}"
        try:
            listed = self._blob_names(path)
        except OSError as error:
            if isinstance(error, FileNotFoundError):
                # A missing subdirectory is a disk failure. The fsync raises the same fatal error as
                # a write would.
                self._sync_directory(path)
            return error
        in_range = listed[bisect_right(listed, after) : bisect_right(listed, through)]
        # Skip a file that is in the wrong subdirectory, because no read would find it.
        found = (blob_id_of_name(file_name) for file_name in in_range if file_name.endswith(name))
        return SortedIds(b"".join(filter(None, found)))

    def _blob_names(self, path: str) -> list[str]:
        """List a subdirectory by the usual names, without the known damaged files."""
        damaged = self.spool.damaged.copy()  # Other threads add to the set.
        suspects = [blob_id for blob_id in damaged if FAN_OUT[blob_id[-1]] == path[-2:]]
        lost = {blob_id.hex() for blob_id in self._absent(suspects)}
        names = (name.removesuffix(SECOND_SUFFIX) for name in self._disk.listing(path))
        return [name for name in dict.fromkeys(names) if name not in lost]

    async def wrong_sized(self, sizes: Mapping[BlobId, int]) -> list[BlobId]:
        """Return the blobs whose file is present, but is not known to have the given size."""
        return await self._scanning.submit(
            lambda: [blob_id for blob_id in sizes if self._is_wrong_sized(blob_id, sizes[blob_id])]
        )

    def _is_wrong_sized(self, blob_id: BlobId, size_bytes: int) -> bool:
        is_damaged = False
        for path in blob_paths(self._directory, blob_id):
            try:
                return self._disk.size(path) != size_bytes
            except OSError as error:
                if shortage := shortage_of(error):
                    raise shortage from error
                # A crash can also leave a name whose inode is damaged.
                is_damaged |= not isinstance(error, FileNotFoundError)
        return is_damaged

    async def scan(self, names: Sequence[str] = FAN_OUT) -> list[SortedIds]:
        """Return the ids in each of the subdirectories ``names``. Their entries are durable."""
        return await self._scanning.submit(lambda: [self._scan(name) for name in names])

    def _scan(self, name: str) -> SortedIds:
        path = f"{self._directory}/{name}"
        try:
            found = [blob_id_of_name(file_name) for file_name in self._blob_names(path)]
        except OSError:
            # The fsync stops the process if the directory is missing, but not if it is unreadable.
            self._sync_directory(path)
            raise
        joined = b"".join(sorted(blob_id for blob_id in found if blob_id is not None))
        # On a stalling disk, 256 fsyncs outlast the leader's timeout. Skipping unchanged
        # directories lets a retry finish.
        if joined and self._synced_hashes.get(name) != hash(joined):
            self._sync_directory(path)
            self._synced_hashes[name] = hash(joined)
        self.listed_count += 1
        return SortedIds(joined)

    # --- startup, disk space, shutdown ------------------------------------------------------------
    async def remove_leftovers(self) -> int:
        """Clean up the temporary files of dead processes, and return their number.

        Every gateway runs this at startup, and recognizes live gateways by their locks. Partial
        downloads are kept. Renames that a dead process did not sync are made durable.
        """
        return await self._slow_threads.submit(self._remove_leftovers)

    def _remove_leftovers(self) -> int:
        dead = list(self._dead_directories())
        if dead:
            for name in FAN_OUT:
                self._sync_directory(f"{self._directory}/{name}")
        return sum([self._remove_temporary_directory(path, lock) for path, lock in dead])

    def _dead_directories(self) -> Iterator[tuple[str, Lock]]:
        """Yield the temporary directories of dead processes, each locked against other gateways."""
        root = f"{self._directory}/{TEMPORARY}"
        for token in self._disk.listing(root):
            path = f"{root}/{token}"
            is_other = token != self._token and is_present(self._disk, path)
            if not (is_other and self._disk.is_directory(path)):
                continue
            try:
                lock = self._disk.lock(path + ".lock")
            except StartRefused:
                continue  # The owner is alive.
            if self._disk.is_directory(path):
                yield path, lock
            else:  # Another gateway has just removed the directory.
                self._unlink_if_there(path + ".lock")
                lock.close()

    def _remove_temporary_directory(self, path: str, lock: Lock) -> int:
        names = self._disk.listing(path)
        for file in (f"{path}/{name}" for name in names):
            if is_present(self._disk, file) and not self._partials.keep(file):
                self._disk.unlink(file)
        if self._disk.listing(path):  # Only a repair of the file system removes a damaged inode.
            self._disk.rename(path, f"{self._directory}/{QUARANTINE}/{self._new_name()}")
        else:
            self._disk.rmdir(path)
        self._unlink_if_there(path + ".lock")
        lock.close()
        return len(names)

    async def retry_unlinks(self) -> None:
        """Retry unlinking each temporary file that could not be removed."""
        spool = self.spool
        for _ in range(len(spool.undiscarded)):
            await self._slow_threads.submit(spool.discard, spool.undiscarded[0])
            spool.undiscarded.popleft()

    async def is_writing(self, *, seals: bool) -> bool:
        """Return whether any gateway has a file in progress here.

        ``seals`` removes the idle temporary directories. Their gateways then cannot store another
        blob here until they call ``unseal``.
        """
        return self.groups.is_busy or await self._slow_threads.submit(self._is_writing, seals=seals)

    def _is_writing(self, *, seals: bool) -> bool:
        self._remove_leftovers()
        root = f"{self._directory}/{TEMPORARY}"
        is_writing = False
        for path in (f"{root}/{token}" for token in self._disk.listing(root)):
            try:
                if seals:
                    self._disk.rmdir(path)
                else:
                    is_writing |= bool(self._disk.listing(path))
            except FileNotFoundError, NotADirectoryError:
                continue  # The entry is a lock file, or its process has exited.
            except OSError as error:
                if error.errno != errno.ENOTEMPTY:
                    raise
                is_writing = True
        return is_writing

    async def unseal(self) -> None:
        """Restore this process's temporary directory after a drain was cancelled."""
        await self._threads.submit(self._unseal)

    def _unseal(self) -> None:
        with suppress(FileExistsError):
            self._disk.mkdir(self.spool.temporary_directory)

    async def partial_downloads(self) -> list[BlobId]:
        """List the blobs that have a partial download."""
        return await self._slow_threads.submit(self._partials.blob_ids)

    async def remove_stale_partials(self, *, but: Collection[BlobId] = ()) -> int:
        """Delete the partial downloads that have not changed since the last call.

        The blobs in ``but`` are kept. Returns the number of files deleted.
        """
        return await self._slow_threads.submit(self._partials.remove_stale, but)

    def _sync_directory(self, directory: str) -> None:
        """Fsync ``directory``.

        Raises: FatalStop (also if it is missing), Unavailable (no file descriptors).
        """
        try:
            self._disk.fsync_directory(directory)
        except OSError as error:
            raise write_error(error, directory) from error

    def _unlink_if_there(self, path: str) -> None:
        if is_present(self._disk, path):
            self._disk.unlink(path)

    def free_bytes(self) -> int:
        """Return the free disk space, excluding the reserve."""
        self.room_bytes = max(self._disk_free_bytes() - self._reserve_bytes, 0)
        return self.room_bytes

    async def measure(self) -> None:
        """Update ``room_bytes`` without blocking the event loop."""
        await self._threads.submit(self.free_bytes)

    async def disk_free_bytes(self) -> int:
        return await self._threads.submit(self._disk_free_bytes)

    def _disk_free_bytes(self) -> int:
        return subtract_uncommitted(free_bytes(self._directory), self._volume)

    def has_room(self) -> bool:
        """Return whether new blobs are accepted, which requires free space beyond the reserve."""
        return not self._reserve_bytes or self.free_bytes() > 0

    async def repairable(self, sizes: Mapping[BlobId, int]) -> list[BlobId]:
        """Return the blobs, given with their sizes, whose repair fits even without ``has_room``."""

        def fits(blob_id: BlobId) -> bool:
            return self._fits(self._repair_purpose(blob_id), sizes[blob_id])

        return await self._threads.submit(lambda: [*filter(fits, sizes)])

    def _repair_purpose(self, blob_id: BlobId) -> Purpose:
        """Treat a repair as an exchange if it lets a quarantined file of the blob be deleted."""
        return Purpose.EXCHANGE if any(self._quarantine_directory.of(blob_id)) else Purpose.REPAIR

    def _fits(self, purpose: Purpose, size_bytes: int) -> bool:
        return self._disk_free_bytes() - size_bytes >= purpose.kept_bytes(self._reserve_bytes)

    def _check_space(self, blob_id: BlobId | None, claim: Claim, start: int, stop: int) -> None:
        """Raise DiskFull unless a file may grow from ``start`` to ``stop`` bytes."""
        if not self._reserve_bytes:
            return
        room_bytes = self.free_bytes()
        rest_bytes = max(claim.size_bytes, stop) - start
        if claim.purpose is Purpose.UPLOAD:
            fits = self.encoding_room.admits(room_bytes, self._reserve_bytes, stop, rest_bytes)
        elif room_bytes > rest_bytes:
            fits = True
        elif claim.purpose is Purpose.REPAIR and blob_id is not None:
            fits = self._fits(self._repair_purpose(blob_id), rest_bytes)
        else:
            fits = self._fits(claim.purpose, rest_bytes)
        if not fits:
            raise DiskFull("disk nearly full: only the reserve is left")

    def release(self) -> None:
        """Give up the directory without waiting for its disk, so that the disk can be unmounted."""
        self._lock.close()

    def close(self) -> None:
        """Wait for running jobs, and remove the temporary directory.

        All sinks must have finished.
        """
        self._threads.close()
        self._bulk.close()
        self._slow_threads.close()
        self._scanning.close()
        with closing(self._lock), suppress(FileNotFoundError):  # An operator may have deleted it.
            self._remove_temporary_directory(self.spool.temporary_directory, self._lock)


async def _await_opened(opening: asyncio.Future[OpenedFile]) -> OpenedFile:
    """Await ``opening``. If the caller is cancelled, close the file once the thread opens it."""
    try:
        return await asyncio.shield(opening)
    except asyncio.CancelledError:
        opening.add_done_callback(_close_unwanted)
        raise


def _close_unwanted(opening: asyncio.Future[OpenedFile]) -> None:
    if not opening.cancelled() and opening.exception() is None:
        opening.result().close()
