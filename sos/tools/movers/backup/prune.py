"""Removes old backups, and frees the space that no remaining backup needs.

A prune deletes in this order:

1. the manifests of the backups to remove;
2. the files and packs that no kept backup uses;
3. the packs that are mostly unused, after their used pieces are durable in new packs.

Every kept backup is therefore complete at every moment, and the next prune finishes the work of a
killed one.

A backup counts toward the retention only if its rows are readable and all its bodies are in packs
that exist and are not suspect. Any other backup stays until newer backups satisfy both retention
rules. If the bodies of a kept backup cannot be determined, the prune stops without changes. After a
prune, packs take at most about twice the space of the bodies in use. Files whose names SOS cannot
have chosen are left alone.
"""

import asyncio
from collections.abc import AsyncIterator, Callable, Coroutine, Iterable, Sequence
from functools import partial
from itertools import chain
from typing import Final

from msgspec import Struct

from sos.base import failpoints
from sos.base.text.units import format_bytes
from sos.tools.movers.backup.body_index import BodyIndex, Location, Pack
from sos.tools.movers.backup.body_reader import read_pieces
from sos.tools.movers.backup.errors import BackupError, DamagedFile, NoBackups
from sos.tools.movers.backup.inventory import Manifests, blob_of, body_rows, read_manifests
from sos.tools.movers.backup.manifest import Manifest
from sos.tools.movers.backup.packs import PACK_BYTES, PackWriter
from sos.tools.movers.backup.repository import CONDEMNED, MANIFESTS, PACKS, ROWS, Repository
from sos.tools.movers.backup.retention import Retention
from sos.tools.movers.backup.runs import read_segment
from sos.tools.movers.backup.uploads import Uploads
from sos.tools.transfer.destination import TEMPORARY_FOLDER, DestinationFull, FileArchived
from sos.tools.transfer.locks import Lock
from sos.tools.transfer.meter import Meter

_BATCH_FILES: Final = 256
_BATCH_COPY_BYTES: Final = 8 * PACK_BYTES  # The extra space that rewriting packs may need.
_PIECE_OVERHEAD_BYTES: Final = 48  # Roughly a piece's seal and its entry in the trailer.


class PruneSummary(Struct, kw_only=True):
    """What a prune did, or what a dry run would do."""

    kept: list[str] = []
    removed: list[str] = []
    deleted_files: int = 0  # Packs, files of rows, and temporary files.
    rewritten_packs: int = 0
    freed_bytes: int = 0
    retained_bytes: int = 0  # Deleted, but a versioned bucket keeps them as old versions.
    warnings: list[str] = []


async def prune_backups(
    repository: Repository, lock: Lock, retention: Retention, meter: Meter, *, is_dry_run: bool
) -> PruneSummary:
    """Prune under ``lock``. If a backup to keep is unreadable, raises BackupError at once."""
    manifests = await read_manifests(repository, await repository.backup_ids())
    if not manifests:
        raise NoBackups(
            f"{repository.destination.location} holds no complete backup; its files are kept so"
            " that `sos backup create` can resume"
        )
    meter.begin("reading the index")
    async with await BodyIndex.load(repository) as index:
        meter.begin("checking the backups to keep", unit="blobs")
        kept_ids, damaged_ids = await choose_backups(repository, index, manifests, retention, meter)
        summary = PruneSummary()
        kept = []
        for backup_id, manifest in manifests.items():
            if backup_id not in kept_ids:
                summary.removed.append(backup_id)
            elif isinstance(manifest, DamagedFile):
                raise _unreadable(manifest)
            else:
                summary.kept.append(backup_id)
                kept.append(manifest)
        summary.warnings += [
            f"backup {backup_id} is incomplete or damaged, so it is kept but counts for no rule:"
            " `sos backup verify` names the objects"
            for backup_id in summary.kept
            if backup_id in damaged_ids
        ]
        if (count := len(ids_by_cluster(manifests))) > 1:
            summary.warnings.append(
                f"the destination holds backups of {count} clusters, and the rules apply to each:"
                " `sos backup list --json` shows their cluster_id; to give up the backups of a"
                f" former cluster, delete their files {MANIFESTS}ID and prune again"
            )
        pruner = _Pruner(repository, index, lock, meter, summary, is_dry_run=is_dry_run)
        await pruner.run(kept)
    if summary.freed_bytes and await repository.destination.keeps_deleted_files():
        summary.retained_bytes = summary.freed_bytes
        summary.freed_bytes = 0
        summary.warnings.append(
            f"the bucket is versioned, so {format_bytes(summary.retained_bytes)} of deleted files"
            " stay as old versions: a lifecycle rule that expires noncurrent versions frees them"
        )
    return summary


def _unreadable(error: DamagedFile) -> BackupError:
    return BackupError(
        f"nothing was pruned, because a backup to keep is unreadable: {error}. `sos backup verify`"
        f" names the affected backups; to give one up, delete the file {MANIFESTS}ID"
    )


class _Pruner:
    def __init__(
        self,
        repository: Repository,
        index: BodyIndex,
        lock: Lock,
        meter: Meter,
        summary: PruneSummary,
        *,
        is_dry_run: bool,
    ) -> None:
        self._repository = repository
        self._destination = repository.destination
        self._index = index
        self._lock = lock
        self._meter = meter
        self._summary = summary
        self._is_dry_run = is_dry_run
        self._lacks_bodies = False  # A kept backup needs a piece that no readable pack lists.
        self._archived_count = 0

    async def run(self, kept: Sequence[Manifest]) -> None:
        await self._mark_used(kept)
        await self._remove_manifests()
        self._meter.begin("deleting", unit="files")
        await self._delete_unused_files({name for manifest in kept for name in manifest.files})
        copy_bytes = await self._delete_unused_packs()
        self._meter.begin("rewriting packs", total_bytes=copy_bytes)
        try:
            if copy_bytes:
                await self._rewrite_packs()
            if not self._is_dry_run:
                self._meter.begin("updating the index")
                await self._lock.check()
                await self._index.index_loose_packs()
                await self._index.rewrite_files()
        except DestinationFull:
            self._summary.warnings.append(
                "the destination is too full to rewrite partly used files: keep fewer backups, or"
                " add space and prune again"
            )
        if self._archived_count:
            self._summary.warnings.append(
                f"the store has archived {self._archived_count:,} of the partly used packs, so they"
                " stay until no backup needs them"
            )

    async def _mark_used(self, kept: Sequence[Manifest]) -> None:
        self._meter.begin("reading the kept backups", unit="blobs")
        try:
            async for rows in body_rows(self._repository, kept):
                blobs = [blob_of(key) for key, _ in rows]
                self._index.mark_used(blobs)
                self._lacks_bodies = self._lacks_bodies or not all(map(self._index.has, blobs))
                self._meter.advance(count=len(blobs))
        except DamagedFile as error:
            raise _unreadable(error) from error

    async def _remove_manifests(self) -> None:
        # A backup that has lost its lock deletes its own manifest again. If this prune has counted
        # that backup, it would remove an older backup that the retention rules still require.
        if not set(self._summary.kept) <= set(await self._repository.backup_ids()):
            raise BackupError("nothing was pruned, because a backup has just vanished: try again")
        failpoints.hit("prune.planned")
        for backup_id in self._summary.removed:
            await self._delete([MANIFESTS + backup_id])
            failpoints.hit("prune.manifest.deleted")

    async def _delete_unused_files(self, used: set[str]) -> None:
        batch = []
        for folder in (TEMPORARY_FOLDER, ROWS):
            async for file in self._repository.files(folder):
                if file.name not in used:
                    batch.append(file.name)
                    self._count_deleted(file.size)
                if len(batch) == _BATCH_FILES:
                    await self._delete(batch)
                    batch = []
        await self._delete(batch)
        failpoints.hit("prune.rows.deleted")

    async def _delete_unused_packs(self) -> int:
        """Delete the wholly unused packs. Return the bytes that ``_rewrite_packs`` must copy."""
        batch = []
        copy_bytes = 0
        async for pack, needed in self._wasteful_packs():
            copy_bytes += _stored_bytes(needed)
            if not needed:
                batch.append(pack.name)
                self._count_deleted(pack.size_bytes)
            if len(batch) == _BATCH_FILES:
                await self._delete_packs(batch)
                batch = []
        await self._delete_packs(batch)
        return copy_bytes

    async def _rewrite_packs(self) -> None:
        async with Uploads() as uploads:
            writer = PackWriter(self._repository, uploads)
            batch: list[Pack] = []
            copied_bytes = 0
            async for pack, needed in self._wasteful_packs():
                if needed and await self._copy(pack, needed, writer):
                    batch.append(pack)
                    copied_bytes += _stored_bytes(needed)
                if len(batch) == _BATCH_FILES or copied_bytes >= _BATCH_COPY_BYTES:
                    await self._replace(batch, copied_bytes, writer)
                    batch = []
                    copied_bytes = 0
            if batch:
                await self._replace(batch, copied_bytes, writer)

    async def _copy(self, pack: Pack, needed: list[Location], writer: PackWriter) -> bool:
        """Copy the needed pieces of a pack. If one is damaged, copy none, and keep the pack."""
        if self._is_dry_run:
            return True
        self._lock.raise_if_lost()
        try:
            pieces = await read_pieces(self._repository, needed)
        except FileArchived:
            self._archived_count += 1
            return False
        self._meter.advance(_stored_bytes(needed))
        if len(pieces) < len(needed):
            await self._repository.mark_damaged(pack.name)
            self._summary.warnings.append(f"{pack.name} is damaged: run `sos backup verify`")
            return False
        for location in needed:
            await writer.add(pieces[location])
        return True

    async def _replace(self, packs: list[Pack], copied_bytes: int, writer: PackWriter) -> None:
        """Make the copied pieces durable, and only then delete the packs that they came from."""
        await writer.finish()
        failpoints.hit("prune.pack.copied")
        await self._delete_packs([pack.name for pack in packs])
        self._summary.rewritten_packs += len(packs)
        self._summary.freed_bytes += max(0, sum(pack.size_bytes for pack in packs) - copied_bytes)

    async def _wasteful_packs(self) -> AsyncIterator[tuple[Pack, list[Location]]]:
        """Yield the packs that are suspect or under half used, each with its needed pieces."""
        index = self._index
        for pack in index.packs():
            await asyncio.sleep(0)  # Heartbeats and signals need the event loop.
            pieces = index.pieces_of(pack.name)
            if not pack.is_suspect:
                needed = index.pieces_of(pack.name, only_used=True)
                if not needed or 2 * _stored_bytes(needed) < _stored_bytes(pieces):
                    yield pack, needed
            elif not pieces and self._lacks_bodies:
                # The contents of this pack are unknown, and may include the missing pieces.
                continue
            else:
                # A used piece must be copied unless a reliable pack has it. A duplicate in another
                # suspect pack does not count, because this prune may delete that pack too.
                needed = [
                    piece
                    for piece in pieces
                    if index.is_used(piece.blob)
                    and piece.number not in index.reliable_pieces(piece.blob)
                ]
                yield pack, needed

    async def _delete_packs(self, names: Sequence[str]) -> None:
        """Mark the packs as condemned, check the lock, and then delete the packs.

        This process can be suspended after the check, lose its lock, and delete much later. A
        backup that runs meanwhile could reuse pieces of these packs. The markers prevent that: they
        were written while the lock was held, and no later backup relies on a condemned pack.
        """
        if self._is_dry_run or not names:
            return
        markers = [CONDEMNED + name.removeprefix(PACKS) for name in names]
        await _for_each(markers, partial(self._destination.put, data=b""))
        await self._lock.check()
        failpoints.hit("prune.pack.condemned")
        await _for_each(names, self._destination.delete)
        failpoints.hit("prune.pack.deleted")

    async def _delete(self, names: Sequence[str]) -> None:
        """Delete manifests, files of rows or temporary files.

        The names were listed before the lock is checked here. So even if the lock is lost after the
        check, no file that a later command has written is deleted.
        """
        if not self._is_dry_run and names:
            await self._lock.check()
            await _for_each(names, self._destination.delete)

    def _count_deleted(self, size_bytes: int) -> None:
        self._summary.deleted_files += 1
        self._summary.freed_bytes += size_bytes
        self._meter.advance(count=1)


def _stored_bytes(pieces: Iterable[Location]) -> int:
    return sum(piece.data_bytes + _PIECE_OVERHEAD_BYTES for piece in pieces)


async def _for_each(
    names: Iterable[str], change: Callable[[str], Coroutine[None, None, None]]
) -> None:
    async with Uploads() as changes:
        for name in names:
            await changes.start(partial(change, name))
        await changes.drain()


# --- choosing the backups to keep -----------------------------------------------------------------
async def choose_backups(
    repository: Repository,
    index: BodyIndex,
    manifests: Manifests,
    retention: Retention,
    meter: Meter,
) -> tuple[set[str], set[str]]:
    """Return the ids of the backups to keep, and of those that were found to be damaged.

    A damaged backup never displaces an intact one, and a manifest does not prove that a backup is
    intact. The cluster may have lost blobs, files may be damaged, and a backup that lost its lock
    may have been killed before it withdrew its manifest.

    The rules apply to each cluster on its own, so that the backups of a restored copy cannot
    displace those of the original. This reads the rows of the backups to keep, but no bodies.
    """
    checker = _Checker(repository, index, meter)
    # The backups that count toward the retention. A backup leaves this dictionary when it proves to
    # be damaged. The selection is then repeated, because an older backup must take its place.
    counted = {
        backup_id: manifest
        for backup_id, manifest in manifests.items()
        if isinstance(manifest, Manifest)
    }
    checked: set[str] = set()
    while True:
        kept: set[str] = set()
        for backup_ids in ids_by_cluster(manifests):
            created_ms = {
                backup_id: counted[backup_id].created_ms if backup_id in counted else None
                for backup_id in backup_ids
            }
            kept |= retention.select(created_ms)
        unchecked = {
            backup_id: manifest
            for backup_id, manifest in counted.items()
            if backup_id in kept and backup_id not in checked
        }
        # Backups share most of their rows, so the common case checks them together.
        if await checker.are_intact(list(unchecked.values())):
            return kept, manifests.keys() - counted.keys()
        for backup_id, manifest in unchecked.items():
            if len(unchecked) == 1 or not await checker.are_intact([manifest]):
                del counted[backup_id]
        checked.update(unchecked)


def ids_by_cluster(manifests: Manifests) -> list[list[str]]:
    """Return the backup ids of each cluster, oldest first.

    A backup with an unreadable manifest may belong to any cluster, so it appears in every list.
    """
    owners = {
        backup_id: manifest.cluster_id if isinstance(manifest, Manifest) else ""
        for backup_id, manifest in manifests.items()
    }
    cluster_ids = sorted(set(owners.values()) - {""}) or [""]
    return [
        [backup_id for backup_id, owner in owners.items() if owner in (cluster_id, "")]
        for cluster_id in cluster_ids
    ]


class _Checker:
    def __init__(self, repository: Repository, index: BodyIndex, meter: Meter) -> None:
        self._repository = repository
        self._index = index
        self._meter = meter
        self._intact_segments: set[str] = set()

    async def are_intact(self, manifests: Sequence[Manifest]) -> bool:
        """Whether all rows are readable, and all bodies are in packs that are not suspect."""
        try:
            async for rows in body_rows(self._repository, manifests):
                if not all(self._index.has_reliable(blob_of(key)) for key, _ in rows):
                    return False
                self._meter.advance(count=len(rows))
            runs = (run for manifest in manifests for run in manifest.runs)
            for segment in chain.from_iterable(runs):
                if segment.name not in self._intact_segments:
                    await read_segment(self._repository, segment)
                    self._intact_segments.add(segment.name)
        except DamagedFile:
            return False
        return True
