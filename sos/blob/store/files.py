"""The blobs of one node on its disk: durable write, verified read, scan, quarantine, drop.

Several gateway processes share the directory. Nothing is kept in memory that another process would have to know.
"""

from __future__ import annotations

import asyncio
from bisect import bisect_right
from collections import deque
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from contextlib import AbstractAsyncContextManager, ExitStack, closing, suppress
from heapq import merge
from itertools import islice
from typing import Final

from sos.base.clock import Clock, IdSource, SystemClock, SystemIds
from sos.base.errors import Corruption, DiskFull, FatalStop, StartRefused, Unavailable, shortage_of
from sos.base.failpoints import hit
from sos.base.limits import BLOB_RESERVE_BYTES
from sos.blob.rpc.pins import Pins
from sos.blob.store.batch import SmallBlob, read_together, store_together
from sos.blob.store.disk_threads import DiskThreads, to_its_end
from sos.blob.store.layout import (
    FAN_OUT,
    TEMPORARY,
    blob_directory,
    blob_id_of_name,
    blob_path,
    prepare_directories,
)
from sos.blob.store.partial import BegunCopies
from sos.blob.store.quarantine import BadCopy, Quarantine
from sos.blob.store.reader import BlobFile, OpenedFile
from sos.blob.store.writer import BlobSink, Spool, StoredBlob, write_error
from sos.catalog.schema.model import BlobId
from sos.host.disk import Disk, Lock, SystemDisk, is_no_space
from sos.host.disk_sizes import free_bytes
from sos.host.shared_memory import Siblings

__all__ = ["BlobFile", "BlobFiles", "BlobSink", "StoredBlob", "prepare_directories"]

THREADS: Final = 8  # waits for the disk, not for a core: a few more than cores keep it busy
BULK_THREADS: Final = 2  # one sync carries the files of others; more cost clients their p99
_ID_BYTES: Final = 16
_KEPT_FROM_REPAIRS: Final = 0.75  # of the reserve
_DISCARD_S: Final = 60.0
_COMPARISONS_MAX: Final = 16  # one that is forgotten costs another scan


class BlobFiles:
    """The blob directory as one process sees it. Construct it outside a running loop's hot path: it makes a lock file."""

    def __init__(
        self,
        directory: str,
        *,
        on_fatal: Callable[[FatalStop], None],
        disk: Disk | None = None,
        clock: Clock | None = None,
        ids: IdSource | None = None,
        threads: int = THREADS,
        reserve_bytes: int = BLOB_RESERVE_BYTES,
        siblings: Siblings | None = None,
    ) -> None:
        """``on_fatal`` is called from any thread. Raises: OSError if ``prepare_directories`` was never run."""
        self._siblings = siblings or Siblings()
        self._directory = directory
        self._disk = disk or SystemDisk()
        self._ids = ids or SystemIds()
        self._reserve_bytes = reserve_bytes
        self._threads = DiskThreads(count=threads, name="blob", on_fatal=on_fatal)
        # Unlinking 5 GiB took 846 ms, a scan reads every name: neither may hold up reads and writes.
        self._slow = DiskThreads(count=1, name="blob-slow", on_fatal=on_fatal)
        # A scan of millions of files takes minutes, in which bad copies are put away and deleted ones unlinked.
        self._scanning = DiskThreads(count=1, name="blob-scan", on_fatal=on_fatal)
        # Of a resync: what clients write and read does not wait behind its syncs.
        self._bulk = DiskThreads(count=BULK_THREADS, name="blob-bulk", on_fatal=on_fatal)
        self._bad = Quarantine(self._disk, directory)
        self._pins = Pins(directory, clock or SystemClock(), self._disk.exists)
        self._begun = BegunCopies(self._disk, directory, has_room=self.has_room)
        self._token = self._new_name()
        try:
            self._lock = self._claim_temporary_directory()
        except DiskFull:
            self._remove_leftovers()  # half an upload may have taken the last blocks
            self._lock = self._claim_temporary_directory()
        self._spool = Spool(
            disk=self._disk,
            directory=directory,
            temporary_directory=f"{directory}/{TEMPORARY}/{self._token}",
            threads=self._threads,
            new_name=self._new_name,
            check_space=self._check_space,
            begun=self._begun,
        )
        self._scanned: list[_SortedIds] | None = None  # by directory
        self._synced: dict[str, int] = {}  # by directory: the hash of ids that a scan made durable
        self._comparisons: deque[str] = deque(maxlen=_COMPARISONS_MAX)  # that began before it

    def _claim_temporary_directory(self) -> Lock:
        """A directory of this process alone. The lock is taken first: a directory without a held lock is a leftover."""
        path = f"{self._directory}/{TEMPORARY}/{self._token}"
        lock = self._disk.lock(path + ".lock")
        try:
            self._disk.mkdir(path)
        except DiskFull:
            self._disk.unlink(path + ".lock")  # starts are tried again and again
            lock.close()
            raise
        return lock

    def _new_name(self) -> str:
        return self._ids.random_bytes(8).hex()

    def is_behind(self, seconds: float) -> bool:
        """Whether a read or write has been waiting so long for this disk."""
        return self._threads.is_behind(seconds)

    # --- write, read ------------------------------------------------------------------------------
    def create(self, blob_id: BlobId, *, is_copy: bool = False) -> BlobSink:
        """A sink for a new blob, or for a copy of one that others have; nothing touches the disk before the first bytes do."""
        return BlobSink(self._spool, blob_id, is_copy=is_copy)

    async def open(
        self,
        blob_id: BlobId,
        *,
        size_bytes: int | None = None,
        crc64: bytes | None = None,
        from_disk: bool = False,
        is_direct: bool = False,
    ) -> BlobFile:
        """The local replica, structure verified; ``size_bytes`` and ``crc64``: what the catalog says it must be.

        ``from_disk``: what lies in the page cache does not count. ``is_direct``: read past it, for bytes that nobody asks
        for again soon: they would push out those of clients.

        Raises: FileNotFoundError (not here), Corruption, Unavailable (it cannot be read now).
        """
        opened = await _handed_over(
            self._threads.submit(self._open, blob_id, from_disk=from_disk, is_direct=is_direct)
        )
        file = BlobFile(opened, self._threads, blob_id)
        wrong_size = size_bytes is not None and file.size_bytes != size_bytes
        wrong_crc = crc64 is not None and file.crc64 != crc64
        if wrong_size or wrong_crc:
            file.close()
            raise Corruption(f"blob {blob_id.hex()}: not the bytes that the catalog names")
        return file

    def _open(
        self, blob_id: BlobId, *, from_disk: bool = False, is_direct: bool = False
    ) -> OpenedFile:
        path = blob_path(self._directory, blob_id)
        return OpenedFile(self._disk, path, blob_id, from_disk=from_disk, is_direct=is_direct)

    async def open_any(self, blob_id: BlobId, *, crc64: bytes, index: int) -> BlobFile:
        """A copy of which block ``index`` is sound, also one in quarantine. ``crc64``: of the whole, as the catalog says.

        Raises: FileNotFoundError (there is none), Unavailable (it cannot be read now).
        """
        opened = await _handed_over(self._threads.submit(self._open_any, blob_id, crc64, index))
        return BlobFile(opened, self._threads, blob_id)

    def _open_any(self, blob_id: BlobId, crc64: bytes, index: int) -> OpenedFile:
        for path in (blob_path(self._directory, blob_id), *self._bad.of(blob_id)):
            with suppress(FileNotFoundError, Corruption), ExitStack() as stack:
                opened = OpenedFile(self._disk, path, blob_id)
                stack.callback(opened.close)
                layout = opened.layout
                if layout.crc64.to_bytes(8, "big") == crc64 and index < layout.block_count:
                    opened.read_block(index)
                    stack.pop_all()
                    return opened
        raise FileNotFoundError(f"blob {blob_id.hex()}: no sound block {index} here")

    async def exists(self, blob_id: BlobId) -> bool:
        """Whether a file of this name is durably here; says nothing of its bytes. Raises: Unavailable, FatalStop."""
        return await self._threads.submit(self._exists, blob_id)

    def _exists(self, blob_id: BlobId) -> bool:
        if not self._disk.exists(blob_path(self._directory, blob_id)):
            return False
        # A sibling may have died between its rename and its sync of the directory.
        self._sync_names(blob_directory(self._directory, blob_id))
        return True

    # --- many small ones --------------------------------------------------------------------------
    async def absent(self, blob_ids: Sequence[BlobId]) -> list[BlobId]:
        """Those of which no file is here; says nothing of the bytes of the others. Raises: Unavailable."""
        return await self._threads.submit(self._absent, blob_ids)

    def _absent(self, blob_ids: Sequence[BlobId]) -> list[BlobId]:
        return [b for b in blob_ids if not self._disk.exists(blob_path(self._directory, b))]

    async def not_begun(self, blob_ids: Sequence[BlobId]) -> list[BlobId]:
        """Those of which nothing is here: no file, and no copy to go on with."""
        return await self._threads.submit(
            lambda: [b for b in self._absent(blob_ids) if not self._begun.has(b)]
        )

    async def lacks_only_name(self, blob_id: BlobId, size_bytes: int) -> bool:
        """Whether all bytes of a copy seem to have come, which a resync has yet to check. Raises: Unavailable."""
        return await self._threads.submit(self._lacks_only_name, blob_id, size_bytes)

    def _lacks_only_name(self, blob_id: BlobId, size_bytes: int) -> bool:
        try:
            return self._begun.has_all(blob_id, size_bytes)
        except OSError as error:
            if shortage := shortage_of(error):
                raise shortage from error
            return False  # nobody relies on these files

    async def without_trace(self, blob_ids: Sequence[BlobId]) -> list[BlobId]:
        """As ``not_begun``, and no bad copy either. The quarantine last: a file may move there meanwhile."""
        absent = await self.not_begun(blob_ids)
        return await self._threads.submit(lambda: [b for b in absent if not any(self._bad.of(b))])

    async def read_small(self, blob_ids: Sequence[BlobId], *, bytes_max: int) -> list[SmallBlob]:
        """Those of ``blob_ids`` that are here, sound and not larger than ``bytes_max``, at most one block."""
        return await self._bulk.submit(
            read_together, self._disk, self._directory, blob_ids, bytes_max=bytes_max
        )

    async def store_small(self, blobs: Sequence[SmallBlob]) -> None:
        """Store all of ``blobs``; when this returns each survives power loss. Raises: DiskFull, FatalStop, Unavailable."""
        # Nobody looks for these files before they are whole or gone.
        await to_its_end(self._bulk.submit(store_together, self._spool, blobs))

    def _verify(self, blob_id: BlobId) -> StoredBlob:
        """Re-read the whole replica, as the disk has it. Raises: FileNotFoundError, Corruption, Unavailable (it cannot be read now)."""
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

    def copying(self, blob_ids: Collection[BlobId]) -> AbstractAsyncContextManager[None]:
        """One copy of a blob at a time: after a change of leaders two ask for it, and the second goes on with the first's."""
        return self._siblings.alone(blob_ids)

    # --- quarantine, drop, pins -------------------------------------------------------------------
    async def quarantine(
        self, blob_id: BlobId, *, size_bytes: int | None = None, crc64: bytes | None = None
    ) -> bool:
        """Move a bad replica out of the way; ``False`` if it is gone or, read again in full, turns out sound.

        Raises: Unavailable: it cannot be read now, and stays.

        It is read again because a good copy may have replaced the bad one since, and then must stay.
        """
        # Else a slow verdict on the bad copy would move the good one that was brought since.
        async with self.copying((blob_id,)):
            return await to_its_end(self._slow.submit(self._quarantine, blob_id, size_bytes, crc64))

    def _quarantine(self, blob_id: BlobId, size_bytes: int | None, crc64: bytes | None) -> bool:
        try:
            found = self._verify(blob_id)
        except FileNotFoundError:
            return False
        except Corruption:
            found = None
        if (
            found is not None
            and size_bytes in (None, found.size_bytes)
            and crc64 in (None, found.crc64)
        ):
            return False
        try:
            self._bad.take(blob_id)
        except FileNotFoundError:
            return False
        except OSError as error:
            raise write_error(error, blob_path(self._directory, blob_id)) from error
        # The bad copy must not come back under its name after we reported it lost.
        self._sync_names(blob_directory(self._directory, blob_id))
        return True

    async def bad_copies(self) -> list[BadCopy]:
        """All that lies in quarantine."""
        return await self._slow.submit(self._bad.copies)

    async def renumber_bad(self) -> None:
        """At the start of a node: bad copies that an older release put away are found, too."""
        await self._slow.submit(self._bad.renumber)

    async def remove_bad(self, copies: Sequence[BadCopy]) -> None:
        """Remove from quarantine what nobody needs any more, in the order of ``bad_copies``. Raises: OSError, Unavailable."""
        await self._slow.submit(self._bad.remove, copies)

    async def drop(self, blob_id: BlobId) -> bool:
        """Unlink a blob that nothing names any more; ``False`` if a reader pins it. An absent one counts as dropped."""
        return await self._slow.submit(self._drop, blob_id)

    def _drop(self, blob_id: BlobId) -> bool:
        path = blob_path(self._directory, blob_id)
        # By its id: the next attempt finds what this one could not unlink.
        aside = f"{self._spool.temporary_directory}/dropped-{blob_id.hex()}"
        with self._pins.unpinned(blob_id) as unpinned:
            if not unpinned:
                return False
            hit("gc.before_unlink")
            try:
                self._disk.rename(path, aside)
            except OSError as error:
                if not is_no_space(error) and not isinstance(error, FileNotFoundError):
                    raise write_error(error, aside) from error
                # No room even for a name, or somebody removed that directory; else the blob is gone already.
                self._unlink(path)
        if self._disk.exists(aside):
            self._unlink(aside)  # slow for a large file, so outside the lock
        return True

    def _unlink(self, path: str) -> None:
        try:
            self._disk.unlink(path)
        except FileNotFoundError:
            return
        except OSError as error:
            raise write_error(error, path) from error

    async def pin(self, blob_ids: list[BlobId]) -> list[BlobId]:
        """Those of ``blob_ids`` that are here, kept from ``drop`` for 30 s; renew every 5 s."""
        return await self._threads.submit(self._pins.pin, blob_ids)

    async def remove_expired_pins(self) -> None:
        """Their files stay until then. Raises: Unavailable."""
        await self._slow.submit(self._pins.remove_expired)

    # --- scan -------------------------------------------------------------------------------------
    async def inventory(
        self, after: BlobId | None, limit: int, *, comparison: str = ""
    ) -> list[BlobId]:
        """The first ``limit`` ids above ``after`` in byte order; every one of them is durable by name.

        ``after=None`` scans the directories, later pages are cut from that scan or a newer one: files that came or went
        since do not show. The scan is dropped with the last page. ``comparison``: a token for pages that several processes
        of a node may give; no process answers it from a scan of before its first question.
        """
        return await self._scanning.submit(self._inventory, after, limit, comparison)

    def _inventory(self, after: BlobId | None, limit: int, comparison: str) -> list[BlobId]:
        if after is None or self._scanned is None or comparison not in self._comparisons:
            self._scanned = [self._scan(name) for name in FAN_OUT]
            if comparison not in self._comparisons:
                self._comparisons.append(comparison)
        page = list(islice(merge(*(ids.above(after) for ids in self._scanned)), limit))
        if len(page) < limit:
            self._scanned = None
        return page

    def _scan(self, name: str) -> _SortedIds:
        """The ids of one directory. They are spread by their last byte: any directory may contribute to a page."""
        path = f"{self._directory}/{name}"
        try:
            found = [blob_id_of_name(file_name) for file_name in self._disk.listing(path)]
        except OSError:
            # A directory that is gone ends the process, one that cannot be read does not.
            self._sync_names(path)
            raise
        joined = b"".join(sorted(blob_id for blob_id in found if blob_id is not None))
        # On a disk that stalls, 256 syncs take longer than the leader waits: a second attempt has few left.
        if joined and self._synced.get(name) != hash(joined):
            self._sync_names(path)
            self._synced[name] = hash(joined)
        return _SortedIds(joined)

    # --- start, space, end ------------------------------------------------------------------------
    async def remove_leftovers(self) -> int:
        """Remove what dead processes left half written or half unlinked; how many files. Copies under way are kept.

        Runs at every start of a gateway; what living siblings write is told by their locks. Also makes every name durable
        that a dead process renamed but did not sync.
        """
        return await self._slow.submit(self._remove_leftovers)

    def _remove_leftovers(self) -> int:
        dead = list(self._dead_directories())
        if dead:
            for name in FAN_OUT:
                self._sync_names(f"{self._directory}/{name}")
        return sum([self._remove_temporary_directory(path, lock) for path, lock in dead])

    def _dead_directories(self) -> Iterator[tuple[str, Lock]]:
        """What processes left that live no more, each locked against siblings that look as well."""
        root = f"{self._directory}/{TEMPORARY}"
        for token in self._disk.listing(root):
            path = f"{root}/{token}"
            if token == self._token or not self._disk.is_directory(path):
                continue
            try:
                lock = self._disk.lock(path + ".lock")
            except StartRefused:
                continue  # its process lives
            if self._disk.is_directory(path):
                yield path, lock
            else:  # a sibling removed it in this moment
                self._unlink_if_there(path + ".lock")
                lock.close()

    def _remove_temporary_directory(self, path: str, lock: Lock) -> int:
        names = self._disk.listing(path)
        for name in names:
            if not self._begun.put_aside(f"{path}/{name}"):
                self._disk.unlink(f"{path}/{name}")
        self._disk.rmdir(path)
        self._unlink_if_there(path + ".lock")
        lock.close()
        return len(names)

    async def keep_discarding(self) -> None:
        """For ever, in every process: no other may touch its temporary files while it lives."""
        while True:
            await asyncio.sleep(_DISCARD_S)
            with suppress(MemoryError, Unavailable):  # no thread to be had now
                await self.discard_again()

    async def discard_again(self) -> None:
        """One more attempt at each temporary file that could not be unlinked."""
        spool = self._spool
        for _ in range(len(spool.undiscarded)):
            await self._slow.submit(spool.discard, spool.undiscarded[0])
            spool.undiscarded.popleft()

    async def begun(self) -> list[BlobId]:
        """The blobs of which an interrupted copy is kept."""
        return await self._slow.submit(self._begun.blob_ids)

    async def forget_begun(self, *, but: Collection[BlobId] = ()) -> int:
        """Remove begun copies that nobody went on with since the last call; how many."""
        return await self._slow.submit(self._begun.forget_old, but)

    def _sync_names(self, directory: str) -> None:
        """The names in ``directory`` are durable. Raises: FatalStop, also if it is gone; Unavailable (no descriptors)."""
        try:
            self._disk.fsync_directory(directory)
        except OSError as error:
            raise write_error(error, directory) from error

    def _unlink_if_there(self, path: str) -> None:
        if self._disk.exists(path):
            self._disk.unlink(path)

    def free_bytes(self) -> int:
        """Bytes that this process may still write, the reserve not counted."""
        return max(free_bytes(self._directory) - self._reserve_bytes, 0)

    def has_room(self) -> bool:
        """Whether a new blob is taken: more than the reserve is free."""
        return not self._reserve_bytes or self.free_bytes() > 0

    async def repairable(self, sizes: Mapping[BlobId, int]) -> list[BlobId]:
        """Those of which a copy is taken also without ``has_room``, by their sizes in bytes.

        It stands in for a bad one in quarantine, whose room comes back then; until that it may have a quarter of the reserve.
        """
        return await self._threads.submit(
            lambda: [blob for blob, size in sizes.items() if self._is_repairable(blob, size)]
        )

    def _is_repairable(self, blob_id: BlobId, size_bytes: int) -> bool:
        if not any(self._bad.of(blob_id)):
            return False
        return free_bytes(self._directory) - size_bytes >= self._reserve_bytes * _KEPT_FROM_REPAIRS

    def _check_space(self, copied: BlobId | None) -> None:
        """Refuse blobs long before the journal and the catalog on the same disk run out of room."""
        if not self.has_room() and not (copied and self._is_repairable(copied, 0)):
            raise DiskFull("disk nearly full: only the reserve is left")

    def close(self) -> None:
        """Wait for running work and leave no temporary directory behind. All sinks must be done."""
        self._threads.close()
        self._bulk.close()
        self._slow.close()
        self._scanning.close()
        with closing(self._lock), suppress(FileNotFoundError):  # somebody has made room
            self._remove_temporary_directory(self._spool.temporary_directory, self._lock)


async def _handed_over(opening: asyncio.Future[OpenedFile]) -> OpenedFile:
    """The result; if the caller is cancelled the thread goes on, and what it opens is closed."""
    try:
        return await asyncio.shield(opening)
    except asyncio.CancelledError:
        opening.add_done_callback(_close_unwanted)
        raise


def _close_unwanted(opening: asyncio.Future[OpenedFile]) -> None:
    if not opening.cancelled() and opening.exception() is None:
        opening.result().close()


class _SortedIds:
    """Ascending ids in one string of bytes: 16 bytes each instead of 57, for there may be many millions."""

    def __init__(self, joined: bytes) -> None:
        self._joined = joined

    def __len__(self) -> int:
        return len(self._joined) // _ID_BYTES

    def __getitem__(self, index: int) -> BlobId:
        return BlobId(self._joined[index * _ID_BYTES : (index + 1) * _ID_BYTES])

    def above(self, after: BlobId | None) -> Iterator[BlobId]:
        """All greater than ``after``, one by one."""
        first = 0 if after is None else bisect_right(self, after)
        return (self[index] for index in range(first, len(self)))
