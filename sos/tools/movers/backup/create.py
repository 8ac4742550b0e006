"""`sos backup create`: the order of the steps that make one backup.

The command locks the destination, holds garbage collection, and takes a snapshot. It writes the
changed rows and the missing bodies, confirms the hold and the lock, and writes the manifest last.
"""

import sqlite3
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import AsyncExitStack, aclosing, asynccontextmanager, closing
from itertools import islice
from typing import Final

from msgspec import Struct

from sos import __version__
from sos.admin.client import AdminRefused, AdminUnreachable
from sos.base import failpoints
from sos.base.text.redaction import repr_without
from sos.base.timing.clock import SystemClock
from sos.blob.rate_limit import average_throttle
from sos.catalog.schema import keys, records
from sos.catalog.schema.codec import decode_formation
from sos.net.address import Address
from sos.tools.movers.backup.body_copier import BodyCopier
from sos.tools.movers.backup.body_index import BodyIndex
from sos.tools.movers.backup.config import passphrase_warnings
from sos.tools.movers.backup.damaged_objects import DamagedObject, DamagedObjects
from sos.tools.movers.backup.errors import BackupError, BackupRefused, DamagedFile, NoBackups
from sos.tools.movers.backup.hold import Hold, hold_garbage
from sos.tools.movers.backup.manifest import Manifest, Run, next_backup_id
from sos.tools.movers.backup.repository import Repository, require_empty
from sos.tools.movers.backup.row_copier import CopiedRows, copy_rows
from sos.tools.movers.backup.runs import runs_to_extend
from sos.tools.transfer.bulk_client import BulkClient, BulkInterrupted, BulkRefused, BulkUnreachable
from sos.tools.transfer.destination import Destination
from sos.tools.transfer.export_client import Export, SnapshotGone, open_export
from sos.tools.transfer.locks import Lock, LockKind, hold_lock
from sos.tools.transfer.meter import Meter
lazy from sos.tools.transfer.downloaded_export import download_export

# After this long without progress, the backup takes a new snapshot, from the next node if it can.
_RETRY_S_MAX: Final = 15.0
_SNAPSHOTS_MAX: Final = 6
_NAMED_MAX: Final = 1000
_NO_SPACE: Final = 507


class BackupRequest(Struct, frozen=True, kw_only=True):
    """What to back up, and how."""

    admins: Sequence[Address]
    root_secret: str
    passphrase: str | None
    bytes_s: int = 0  # 0 means no limit.

    __repr__ = repr_without("root_secret", "passphrase")


class BackupResult(Struct, frozen=True, kw_only=True):
    """A backup whose manifest is written."""

    manifest: Manifest
    is_encrypted: bool
    written_bytes: int
    copied_count: int  # The bodies that the destination lacked.
    lost_objects: Sequence[DamagedObject]  # Only the first ``_NAMED_MAX``.


async def create_backup(
    destination: Destination, request: BackupRequest, meter: Meter, warn: Callable[[str], None]
) -> BackupResult:
    """Make one backup. After an error or a cancellation, the next call reuses the packs.

    A backup that lacks lost bodies is written, but the cluster does not record it as a success.
    """
    meter.begin("opening the destination")
    # A destination that is refused must not even get a lock file.
    repository = await _open_existing(destination, request.passphrase)
    async with (
        hold_lock(destination, LockKind.BACKUP, on_wait=warn) as lock,
        hold_garbage(request.admins, request.root_secret) as hold,
    ):
        failpoints.hit("backup.hold.begun")
        # Another backup may have initialized the destination before the lock was taken.
        repository = repository or await _open_existing(destination, request.passphrase)
        if repository is None:
            repository = await Repository.initialize(destination, request.passphrase)
            failpoints.hit("backup.config.written")
            for warning in passphrase_warnings(request.passphrase or ""):
                warn(warning)
        return await _Backup(repository, request, lock, hold, meter, warn).run()


async def _open_existing(destination: Destination, passphrase: str | None) -> Repository | None:
    """Return the destination's backups, or None if it is empty."""
    try:
        return await Repository.open(destination, passphrase)
    except NoBackups:
        await require_empty(destination)
        return None


@asynccontextmanager
async def _open_any_export(client: BulkClient) -> AsyncIterator[Export]:
    """Like ``open_export``, but download the snapshot if the node lacks the space for it."""
    async with AsyncExitStack() as stack:
        export: Export
        try:
            export = await stack.enter_async_context(open_export(client))
        except BulkRefused as no_space:
            if no_space.status != _NO_SPACE:
                raise
            # This module loads the whole catalog store, whose memory other backups do not need.
            export = await stack.enter_async_context(download_export(client))
        yield export


class _Backup:
    """One backup, within its lock and its hold."""

    def __init__(
        self,
        repository: Repository,
        request: BackupRequest,
        lock: Lock,
        hold: Hold,
        meter: Meter,
        warn: Callable[[str], None],
    ) -> None:
        self._repository = repository
        self._request = request
        self._lock = lock
        self._hold = hold
        self._meter = meter
        self._warn = warn
        self._throttle = average_throttle(SystemClock(), request.bytes_s)
        self._copied_count = 0

    async def run(self) -> BackupResult:
        admins = self._request.admins
        secret = self._request.root_secret
        failures = 0
        while True:
            admin = admins[failures % len(admins)]
            try:
                with closing(sqlite3.connect("")) as database:
                    lost = DamagedObjects(database)
                    async with BulkClient(admin, secret, retry_s_max=_RETRY_S_MAX) as client:
                        manifest = await self._copy_from(client, lost)
                    return await self._complete(manifest, lost)
            except (SnapshotGone, BulkInterrupted, BulkUnreachable) as error:
                failures += 1
                if failures >= max(_SNAPSHOTS_MAX, len(admins)):
                    raise BackupError(f"{error}; run the backup again to resume it") from error
                self._warn(f"{error}; continuing with a new snapshot")

    async def _complete(self, manifest: Manifest, lost: DamagedObjects) -> BackupResult:
        self._meter.begin("finishing")
        await self._hold.confirm()
        failpoints.hit("backup.manifest.before_write")
        await self._repository.write_manifest(manifest, self._lock)
        failpoints.hit("backup.manifest.written")
        if manifest.lost_count:
            self._meter.begin("finding the objects of lost blobs")
            await lost.search(self._repository, manifest)
        else:
            try:
                await self._hold.complete(index=manifest.index, size_bytes=manifest.size_bytes)
            except (AdminRefused, AdminUnreachable) as error:
                self._warn(f"the backup is complete, but the cluster did not record it: {error}")
        return BackupResult(
            manifest=manifest,
            is_encrypted=self._repository.sealing.is_encrypted,
            written_bytes=self._repository.written_bytes,
            copied_count=self._copied_count,
            lost_objects=list(islice(lost, _NAMED_MAX)),
        )

    async def _copy_from(self, client: BulkClient, lost: DamagedObjects) -> Manifest:
        """Store everything that one snapshot needs, and return its manifest."""
        repository = self._repository
        backup_ids = await repository.backup_ids()
        self._meter.begin("taking a snapshot")
        await self._hold.cover_next_snapshot()
        created_ms = SystemClock().wall_ms()
        async with _open_any_export(client) as export:
            if export.info.index < self._hold.index:
                raise BackupError("the snapshot is older than its hold: check --admin")
            await self._hold.narrow(export.info.index)
            failpoints.hit("backup.snapshot.taken")
            lineage, bucket_count = await _read_identity(export)
            base = await self._choose_base(backup_ids, lineage, export.info.cluster_id.hex())
            self._meter.begin("reading the destination's index")
            async with await BodyIndex.load(repository) as index:
                if index.archived_count:
                    self._warn(
                        f"the store has archived {index.archived_count:,} of the packs that backups"
                        " share: restore them there (RestoreObject) before `sos restore` or"
                        " `sos backup verify`"
                    )
                await index.index_loose_packs()
                rows = await self._copy_rows(export, index, base)
                bodies = BodyCopier(
                    export,
                    repository,
                    index,
                    lock=self._lock,
                    meter=self._meter,
                    throttle=self._throttle,
                    on_lost=lost.add_body,
                )
                try:
                    await bodies.run()
                finally:
                    self._copied_count += bodies.copied_count
        return Manifest(
            backup_id=next_backup_id(backup_ids),
            created_ms=created_ms,
            sos_version=__version__,
            cluster_id=export.info.cluster_id.hex(),
            lineage=lineage,
            index=export.info.index,
            feature_level=export.info.level,
            bucket_count=bucket_count,
            object_count=export.info.object_count,
            size_bytes=export.info.size_bytes,
            row_count=rows.row_count,
            body_count=rows.body_count,
            body_bytes=rows.body_bytes,
            lost_count=bodies.lost_count,
            written_bytes=repository.written_bytes,
            runs=rows.runs,
            master_key_ids=rows.master_key_ids,
            minio_settings=export.info.minio_settings,
            is_minio_mode=export.info.is_minio_mode,
        )

    async def _choose_base(
        self, backup_ids: Sequence[str], lineage: str, cluster_id: str
    ) -> tuple[Run, ...]:
        """Return the runs to extend. Raises: BackupRefused, for another cluster's backups."""
        for backup_id in reversed(backup_ids):
            try:
                previous = await self._repository.read_manifest(backup_id)
            except DamagedFile as error:
                self._warn(f"{error}, so the whole catalog is written again")
                continue
            if previous.lineage != lineage:
                raise BackupRefused(
                    f"{self._repository.destination.location} holds the backups of another "
                    f"cluster ({previous.cluster_id}): give each cluster its own destination"
                )
            if previous.cluster_id != cluster_id:
                self._warn(
                    f"backup {backup_id} is of another cluster with the same origin "
                    f"({previous.cluster_id}), so a whole restore will need --backup: "
                    "give a rehearsal cluster its own destination"
                )
            # Only the newest backup is a safe base, because a prune always keeps it. A prune that
            # has lost its lock may still delete the files of older backups.
            return runs_to_extend(previous.runs) if backup_id == backup_ids[-1] else ()
        return ()

    async def _copy_rows(self, export: Export, index: BodyIndex, base: Sequence[Run]) -> CopiedRows:
        try:
            return await copy_rows(
                export, self._repository, index, base, meter=self._meter, throttle=self._throttle
            )
        except DamagedFile as error:
            assert base, "only the base is read"
            self._warn(f"{error}, so the whole catalog is written again")
            return await self._copy_rows(export, index, ())


async def _read_identity(export: Export) -> tuple[str, int]:
    """Return the cluster's lineage and its number of buckets, from the first table."""
    meta: dict[bytes, bytes] = {}
    async with aclosing(export.rows()) as batches:
        async for batch in batches:
            meta |= {row.key: row.value for row in batch if row.key.startswith(keys.META)}
            if keys.FORMATION_KEY in meta and keys.STATE_KEY in meta:
                break
    formation = decode_formation(records.unseal(keys.FORMATION_KEY, meta[keys.FORMATION_KEY]))
    state = records.decode_state(keys.STATE_KEY, meta[keys.STATE_KEY])
    return formation.owner_id, state.bucket_count
