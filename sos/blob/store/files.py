"""A node's blob files, on whichever of its disks they are.

Nothing records which disk has a blob, so a lookup asks the disks in turn. A blob that moves between
disks is durable on the new one before it leaves the old one. A lookup that finds nothing therefore
asks once more, and cannot miss the blob twice.
"""

import asyncio
from collections.abc import Awaitable, Callable, Collection, Mapping, Sequence
from contextlib import AbstractAsyncContextManager, suppress
from functools import partial
from typing import Final

from sos.base.errors import DiskFull, FatalStop, Unavailable
from sos.base.free_space import AMPLE_BYTES, UPLOAD, Claim, EncodingRoom, Purpose
from sos.base.limits import BLOB_RESERVE_BYTES, BLOCK_BYTES
from sos.base.timing.clock import Clock, IdSource
from sos.base.timing.cpu_waits import CpuWaits
from sos.blob.disks.attached import AttachedDisks, OpenDisk
from sos.blob.disks.choice import read_order, write_order
from sos.blob.store.batch import SmallBlob
from sos.blob.store.cached_reader import CachedRange
from sos.blob.store.directory import THREADS, BlobDirectory
from sos.blob.store.disk_threads import DiskLost, DiskThreads
from sos.blob.store.inventory import InventoryPages, SortedIds
from sos.blob.store.layout import prepare_directories
from sos.blob.store.quarantine import QuarantinedFile
from sos.blob.store.reader import BlobFile
from sos.blob.store.writer import BlobSink, StoredBlob
from sos.catalog.schema.model import BlobId
from sos.host.gateway_locks import GatewayLocks
from sos.host.storage.disk_interface import Disk
from sos.host.storage.disk_usage import DiskState

__all__ = ["BlobFile", "BlobFiles", "BlobSink", "StoredBlob", "prepare_directories"]

_DISCARD_S: Final = 60.0


class BlobFiles:
    """One process's handle on all blob directories. The constructor blocks to create a lock file.

    A method without a docstring does for all disks what ``BlobDirectory`` documents for one. A lost
    disk counts as empty.
    """

    def __init__(
        self,
        directory: str,
        *,
        on_fatal: Callable[[FatalStop], None],
        disk: Disk | None = None,
        clock: Clock | None = None,
        cpu: CpuWaits | None = None,
        ids: IdSource | None = None,
        threads: int = THREADS,
        reserve_bytes: int = BLOB_RESERVE_BYTES,
        siblings: GatewayLocks | None = None,
        attached: AttachedDisks | None = None,
        encoding_room: Callable[[], EncodingRoom] = EncodingRoom,
    ) -> None:
        """``directory`` is in the data directory. An error there calls ``on_fatal``, in any thread.

        Raises: OSError if ``prepare_directories`` has not been run.
        """

        def new_threads(count: int, name: str) -> DiskThreads:
            return DiskThreads(
                count=count, name=name, on_fatal=on_fatal, cpu=cpu or CpuWaits(clock)
            )

        self.home: Final = BlobDirectory(
            directory,
            new_threads=new_threads,
            disk=disk,
            clock=clock,
            ids=ids,
            threads=threads,
            reserve_bytes=reserve_bytes,
        )
        self.attached: Final = attached or AttachedDisks(None)
        self._encoding_room = encoding_room
        self._siblings = siblings or GatewayLocks()
        self._paging = new_threads(1, "blob-page")
        self._inventory = InventoryPages(self._scan, self._paging)

    # --- disks ------------------------------------------------------------------------------------
    def disks(self) -> list[OpenDisk]:
        """Return the disks in service. The data directory comes last, with an empty path."""
        home = OpenDisk(path="", directory=self.home, state=self.attached.home_state)
        return [*self.attached.others, home]

    async def should_ask_again(self) -> bool:
        """Return whether a lookup that found nothing may have missed a move or a new disk."""
        await self.attached.refresh()
        return bool(self.attached.others)

    def _read_order(self, blob_id: BlobId) -> Sequence[BlobDirectory]:
        return read_order(self.disks(), blob_id) if self.attached.others else (self.home,)

    def _write_order(
        self, blob_id: BlobId, size_bytes: int = 0, but: str | None = None
    ) -> Sequence[BlobDirectory]:
        """Return the disks for a new file, best first. Raises: DiskFull if there is none."""
        if self.attached.is_single and but is None:
            return (self.home,)
        if ranked := write_order(
            [disk for disk in self.disks() if disk.path != but], blob_id, size_bytes
        ):
            return ranked
        raise DiskFull("no disk of this node takes blobs: see `sos disk list`")

    async def _on_first_disk[T](
        self, blob_id: BlobId, work: Callable[[BlobDirectory], Awaitable[T]]
    ) -> T:
        """Return the result of the first disk that has the file. Raises: FileNotFoundError."""
        for is_last in (False, True):
            for directory in self._read_order(blob_id):
                try:
                    return await work(directory)
                except FileNotFoundError, DiskLost:
                    continue
            if is_last or not await self.should_ask_again():
                break
        raise FileNotFoundError(f"blob {blob_id.hex()}: no local replica can be used")

    async def _filter_by_disks(
        self,
        blob_ids: Sequence[BlobId],
        work: Callable[[BlobDirectory, list[BlobId]], Awaitable[list[BlobId]]],
    ) -> list[BlobId]:
        """Return the blobs that no disk has. ``work`` returns the blobs that its disk lacks.

        Each disk is asked only about the blobs that are left. If any remain, all disks are asked
        once more, because a blob may have moved to a disk that was already asked.
        """
        rest = list(blob_ids)
        if not rest:
            return rest
        for is_last in (False, True):
            for directory in self._read_order(rest[0]):
                with suppress(DiskLost):
                    rest = await work(directory, rest)
                if not rest:
                    break
            if not rest or is_last or not await self.should_ask_again():
                break
        return rest

    async def _on_every_disk[T](
        self, work: Callable[[BlobDirectory], Awaitable[T]]
    ) -> dict[str, T]:
        """Run ``work`` on every disk in turn, and return the results by path."""
        results = {}
        for disk in self.disks():
            with suppress(DiskLost):
                try:
                    results[disk.path] = await work(disk.directory)
                except FileNotFoundError:
                    # An unmounted disk stays in service until the core's next probe reports it.
                    if disk.directory is self.home or await disk.directory.is_present():
                        raise
        return results

    def is_behind(self, seconds: float) -> bool:
        return self.home.is_behind(seconds) or any(
            disk.directory.is_behind(seconds) for disk in self.attached.others
        )

    # --- write ------------------------------------------------------------------------------------
    def create(
        self, blob_id: BlobId, *, is_resync: bool = False, claim: Claim = UPLOAD
    ) -> BlobSink:
        """Return a sink on a disk that is chosen by free space. Raises: DiskFull, Unavailable."""
        rank = partial(self._write_order, blob_id, claim.size_bytes)
        return _create(self._prepared(rank()[0]), blob_id, rank, claim, is_resync=is_resync)

    def commit_small(self, blob: SmallBlob) -> asyncio.Future[None]:
        """Queue a new blob for the ``GroupCommit`` of one disk. Raises: DiskFull, Unavailable."""
        return self._prepared(self._write_order(blob.blob_id)[0]).groups.commit(blob)

    def _prepared(self, directory: BlobDirectory) -> BlobDirectory:
        """Return ``directory``, updated with the space that uploads must leave for encoding.

        That figure comes from the catalog, which the disk's threads cannot read. It matters only on
        a disk that is almost full.
        """
        if directory.room_bytes < 2 * AMPLE_BYTES:  # Concurrent uploads take space too.
            directory.encoding_room = self._encoding_room()
        return directory

    async def create_replica(
        self, blob_id: BlobId, size_bytes: int, *, but: str | None = None
    ) -> BlobSink:
        """Return a sink for a copy of an existing blob. Raises: DiskFull, Unavailable.

        A disk with a partial download or a corrupt file of the blob is preferred, so that the
        download resumes or the file is replaced. The disk with the path ``but`` is never chosen.
        """
        rank = partial(self._write_order, blob_id, size_bytes, but)
        claim = Claim(Purpose.REPAIR if but is None else Purpose.MOVE, size_bytes)
        ranked = rank()
        if len(ranked) > 1:
            for directory in ranked:
                is_usable = directory.room_bytes > 0 or not self.has_room()
                if is_usable and not await directory.absent_everywhere([blob_id]):
                    return _create(directory, blob_id, rank, claim, is_resync=True)
        return _create(ranked[0], blob_id, rank, claim, is_resync=True)

    async def store_small(self, blobs: Sequence[SmallBlob]) -> None:
        """Store ``blobs`` durably on one disk, where their files share their fsyncs."""
        if blobs:
            await self._write_order(blobs[0].blob_id)[0].store_small(blobs)

    def lock_blobs(self, blob_ids: Collection[BlobId]) -> AbstractAsyncContextManager[None]:
        """Lock blobs against other pulls and moves on this node.

        After a leader change, two pulls may request the same blob. The second one resumes the first
        one's download.
        """
        return self._siblings.lock(blob_ids)

    # --- read -------------------------------------------------------------------------------------
    def read_cached(self, blob_id: BlobId, start: int, stop: int) -> CachedRange | None:
        """A range that is empty or longer than a block returns None."""
        if 0 <= start < stop <= start + BLOCK_BYTES:
            for directory in self._read_order(blob_id):
                if (found := directory.read_cached(blob_id, start, stop)) is not None:
                    return found
        return None

    async def open(
        self,
        blob_id: BlobId,
        *,
        size_bytes: int | None = None,
        crc64: bytes | None = None,
        from_disk: bool = False,
        is_direct: bool = False,
    ) -> BlobFile:
        return await self._on_first_disk(
            blob_id,
            lambda directory: directory.open(
                blob_id,
                size_bytes=size_bytes,
                crc64=crc64,
                from_disk=from_disk,
                is_direct=is_direct,
            ),
        )

    async def open_any(self, blob_id: BlobId, *, crc64: bytes, index: int) -> BlobFile:
        return await self._on_first_disk(
            blob_id, lambda directory: directory.open_any(blob_id, crc64=crc64, index=index)
        )

    async def read_small(self, blob_ids: Sequence[BlobId], *, bytes_max: int) -> list[SmallBlob]:
        found: dict[BlobId, SmallBlob] = {}

        async def read(directory: BlobDirectory, rest: list[BlobId]) -> list[BlobId]:
            blobs = await directory.read_small(rest, bytes_max=bytes_max)
            found.update((blob.blob_id, blob) for blob in blobs)
            return [blob_id for blob_id in rest if blob_id not in found]

        await self._filter_by_disks(blob_ids, read)
        return [found[blob_id] for blob_id in blob_ids if blob_id in found]

    async def exists(self, blob_id: BlobId) -> bool:
        async def lacking(directory: BlobDirectory, rest: list[BlobId]) -> list[BlobId]:
            return [] if await directory.exists(blob_id) else rest

        return not await self._filter_by_disks([blob_id], lacking)

    async def absent(self, blob_ids: Sequence[BlobId]) -> list[BlobId]:
        return await self._filter_by_disks(blob_ids, BlobDirectory.absent)

    async def absent_without_partial(self, blob_ids: Sequence[BlobId]) -> list[BlobId]:
        return await self._filter_by_disks(blob_ids, BlobDirectory.absent_without_partial)

    async def absent_everywhere(self, blob_ids: Sequence[BlobId]) -> list[BlobId]:
        return await self._filter_by_disks(blob_ids, BlobDirectory.absent_everywhere)

    async def has_complete_download(self, blob_id: BlobId, size_bytes: int) -> bool:
        found = await self._on_every_disk(
            lambda directory: directory.has_complete_download(blob_id, size_bytes)
        )
        return any(found.values())

    async def list_ids(
        self, names: Sequence[str], after: bytes, through: bytes
    ) -> dict[str, list[tuple[str, SortedIds | OSError]]]:
        """Return the result of ``BlobDirectory.list_ids`` for each disk, keyed by its path."""
        await self.attached.refresh()
        return await self._on_every_disk(
            lambda directory: directory.list_ids(names, after, through)
        )

    async def list_on(self, path: str, name: str) -> SortedIds | OSError:
        """Return the ids in one subdirectory of one disk, or its error. Raises: Unavailable."""
        ((_, ids),) = await self._directory_at(path).list_ids([name], b"", b"\xff")
        return ids

    async def wrong_sized_on(self, path: str, sizes: Mapping[BlobId, int]) -> list[BlobId]:
        """``BlobDirectory.wrong_sized`` for one disk. Raises: Unavailable."""
        return await self._directory_at(path).wrong_sized(sizes)

    def _directory_at(self, path: str) -> BlobDirectory:
        for disk in self.disks():
            if disk.path == path:
                return disk.directory
        raise DiskLost(f"{path} has left service")

    async def inventory(
        self, after: BlobId | None, limit: int, *, comparison: str = ""
    ) -> list[BlobId]:
        """Return the first ``limit`` ids above ``after``. Each has a durable directory entry.

        ``after=None`` scans the directories. Later pages come from that scan or a newer one, so
        they do not show later changes. The scan is discarded with the last page.

        ``comparison`` is a token for a listing whose pages may reach different gateways. No gateway
        uses a scan from before it first saw the token.
        """
        return await self._inventory.page(after, limit, comparison)

    def listed_count(self) -> int:
        """Return how many directories this process has listed, which shows a scan's progress."""
        return sum(disk.directory.listed_count for disk in self.disks())

    async def _scan(self) -> list[SortedIds]:
        """List all disks. Draining ones go first, so a blob that moves is seen on its new disk."""
        await self.attached.refresh()
        scanned = []
        for disk in sorted(self.disks(), key=lambda disk: disk.state is not DiskState.DRAINING):
            with suppress(DiskLost):
                scanned += await disk.directory.scan()
        return scanned

    # --- quarantine, drop, pins -------------------------------------------------------------------
    async def quarantine(
        self, blob_id: BlobId, *, size_bytes: int | None = None, crc64: bytes | None = None
    ) -> bool:
        # Without the lock, a slow check of the corrupt file could move its valid replacement.
        async with self.lock_blobs((blob_id,)):
            moved = await self._on_every_disk(
                lambda directory: directory.quarantine(blob_id, size_bytes=size_bytes, crc64=crc64)
            )
        return any(moved.values())

    async def quarantined(self) -> list[QuarantinedFile]:
        found = await self._on_every_disk(BlobDirectory.quarantined)
        return [file._replace(disk=path) for path, files in found.items() for file in files]

    async def renumber_quarantined(self) -> None:
        await self.home.renumber_quarantined()

    async def remove_quarantined(self, files: Sequence[QuarantinedFile]) -> None:
        for disk in self.disks():
            with suppress(DiskLost):
                await disk.directory.remove_quarantined(
                    [file for file in files if file.disk == disk.path]
                )

    async def drop(self, blob_id: BlobId) -> bool:
        """Unlink the blob on every disk. Return False if one of its files is pinned.

        A file that moves between disks meanwhile may remain as an orphan.
        """
        return all((await self._on_every_disk(lambda directory: directory.drop(blob_id))).values())

    async def pin(self, blob_ids: list[BlobId]) -> list[BlobId]:
        """Pin the blobs that are present, and return them.

        A blob that is on two disks is pinned only on the first, so that a draining disk can unlink
        its file.
        """

        async def pin(directory: BlobDirectory, rest: list[BlobId]) -> list[BlobId]:
            pinned = set(await directory.pin(rest))
            return [blob_id for blob_id in rest if blob_id not in pinned]

        absent = set(await self._filter_by_disks(blob_ids, pin))
        return [blob_id for blob_id in blob_ids if blob_id not in absent]

    async def remove_expired_pins(self) -> None:
        await self._on_every_disk(BlobDirectory.remove_expired_pins)

    # --- temporary files, disk space, shutdown ----------------------------------------------------
    async def remove_leftovers(self) -> int:
        return sum((await self._on_every_disk(BlobDirectory.remove_leftovers)).values())

    async def retry_unlinks_forever(self) -> None:
        """Retry failed unlinks forever. Only the owning process may touch its temporary files."""
        while True:
            await asyncio.sleep(_DISCARD_S)
            with suppress(MemoryError, Unavailable):  # No thread is available now.
                await self.retry_unlinks()

    async def retry_unlinks(self) -> None:
        await self._on_every_disk(BlobDirectory.retry_unlinks)

    async def partial_downloads(self) -> list[BlobId]:
        by_disk = await self._on_every_disk(BlobDirectory.partial_downloads)
        return [blob_id for blob_ids in by_disk.values() for blob_id in blob_ids]

    async def remove_stale_partials(self, *, but: Collection[BlobId] = ()) -> int:
        removed = await self._on_every_disk(partial(BlobDirectory.remove_stale_partials, but=but))
        return sum(removed.values())

    def free_bytes(self) -> int:
        """Return the most space that one disk has for new blobs."""
        if self.attached.is_single:
            return self.home.free_bytes()
        active = (disk for disk in self.disks() if disk.state is DiskState.ACTIVE)
        return max((disk.directory.room_bytes for disk in active), default=0)

    async def least_free_bytes(self) -> int:
        """Return the free space of the fullest disk, including its reserve."""
        return min((await self._on_every_disk(BlobDirectory.disk_free_bytes)).values())

    def has_room(self) -> bool:
        return self.home.has_room() if self.attached.is_single else self.free_bytes() > 0

    async def repairable(self, sizes: Mapping[BlobId, int]) -> list[BlobId]:
        found = await self._on_every_disk(lambda directory: directory.repairable(sizes))
        active = (disk.path for disk in self.disks() if disk.state is DiskState.ACTIVE)
        return list(dict.fromkeys(blob for path in active for blob in found.get(path, ())))

    async def follow_disks_forever(self) -> None:
        """Keep the set of disks and their free space current."""
        await self.attached.follow_forever(self.home)

    def close(self) -> None:
        """Wait for running jobs and remove the temporary files. All sinks must have finished."""
        self._paging.close()
        self.home.close()
        self.attached.close()


def _create(
    chosen: BlobDirectory,
    blob_id: BlobId,
    rank: Callable[[], Sequence[BlobDirectory]],
    claim: Claim,
    *,
    is_resync: bool,
) -> BlobSink:
    """Return a sink on ``chosen``.

    If ``rank`` no longer offers that disk at the first flush, the sink uses the best one instead.
    """

    def choose_again() -> BlobDirectory:
        ranked = rank()
        return chosen if chosen in ranked else ranked[0]

    return chosen.create(blob_id, is_resync=is_resync, claim=claim, choose_again=choose_again)
