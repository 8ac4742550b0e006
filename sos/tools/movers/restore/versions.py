"""Stores the versions of a backed-up bucket that the cluster lacks, each key's oldest first.

A key is continued only if its current version is one that a restore of this bucket stored. So a
run resumes an earlier one, and never replaces or hides a version that a client wrote.
"""

import asyncio
from collections.abc import AsyncGenerator, AsyncIterator, Iterator, Sequence
from contextlib import aclosing, nullcontext
from functools import partial
from itertools import islice
from typing import Final

from msgspec import Struct
from msgspec.structs import replace

from sos.base.concurrency import Batcher
from sos.base.errors import SosError
from sos.base.failpoints import hit
from sos.catalog.schema.buckets.protection import BucketProtection
from sos.catalog.schema.model import BucketRecord, BucketSetting, ObjectRecord
from sos.catalog.schema.security.encryption import body_size
from sos.catalog.store.reading.row_reader import RowReader
from sos.s3.protection.comparison import lacking_restriction
from sos.service.ingest.messages import (
    WHOLE_BYTES_MAX,
    ImportedVersion,
    ListedVersion,
    NewVersion,
    Outcome,
    Status,
)
from sos.service.ingest.records import version_of
from sos.shared.canned_acls import OWNER_ONLY_ACLS
from sos.shared.origins import origin_of
from sos.tools.movers.backup.body_index import BodyIndex
from sos.tools.movers.backup.body_reader import Unreadable, next_body, read_bodies, whole_body
from sos.tools.movers.backup.memory import parallel_tasks
from sos.tools.movers.backup.repository import Repository
from sos.tools.movers.restore.later_protection import LaterProtection
from sos.tools.movers.restore.listing import ListingCursor
from sos.tools.movers.restore.refresh import Refresh
from sos.tools.movers.restore.staging import (
    DAMAGED,
    Omission,
    OnOmission,
    decoding_rows,
    history,
    omitted_version,
    parts_of,
    stored_extents,
)
from sos.tools.transfer.ingest_client import Body, IngestClient
from sos.tools.transfer.meter import Meter
from sos.tools.transfer.version_copier import (
    WITHHELD_BY_RESTORE,
    Result,
    VersionChain,
    VersionCopier,
    runs_of,
)

_BATCHES_MAX: Final = 4
_STREAMS_MAX: Final = 4
# Small bodies are read in batches, because neighbours in a pack share one request.
_READS_MAX: Final = 4
_READ_BODIES_MAX: Final = 64
_OCCUPIED: Final = "the key has a newer or different version, which was left alone"
_WITHHELD: Final = "; a delete marker hides the older versions until this one is restored"
_HELD_BACK: Final = "an older version of the key was not restored"


class _BodyDamaged(SosError):
    """A streamed body cannot be read from the backup."""


class _Key(Struct, kw_only=True):
    """A key with versions to store."""

    name: str
    current: ObjectRecord
    chain: VersionChain
    done_count: int = 0  # The number of its oldest versions that need no storing.
    is_occupied: bool = False  # A client wrote the key during the restore.
    lacking: Omission | None = None  # Why the newest version was not stored on older ones.


class VersionRestore:
    """Copies the versions of ``source`` from the staged ``rows`` to the bucket ``into``.

    If that bucket restricts ACLs less than the original did, every version becomes private.
    """

    def __init__(
        self,
        repository: Repository,
        index: BodyIndex,
        ingest: IngestClient,
        rows: RowReader,
        *,
        source: BucketRecord,
        protection: BucketProtection,
        later: LaterProtection,
        into: str,
        skips_damaged: bool,
        meter: Meter,
        on_omission: OnOmission,
    ) -> None:
        self._read_bodies = partial(read_bodies, repository, index)
        self._reader: Batcher[ObjectRecord, Body | None] = Batcher()
        self._streams = asyncio.Semaphore(_STREAMS_MAX)
        self._copier = VersionCopier(ingest, into, lambda: hit("restore.bucket.stored"))
        self._ingest = ingest
        self._rows = rows
        self._source = source
        self._protection = protection
        self._later = later
        self._refresh = Refresh(ingest, into, self._report_stale)
        self._has_lock = BucketSetting.OBJECT_LOCK in protection.documents
        self._into = into
        self._skips_damaged = skips_damaged
        self._lacking_restriction = ""
        self._has_dropped_acl = False
        self._meter = meter
        self._on_omission = on_omission
        with decoding_rows():
            self._formation = rows.formation()
        self._read_error: Exception | None = None
        self.restored_count = self.restored_bytes = self.present_count = 0

    async def copy(self, prefix: str, selected: Iterator[tuple[str, ObjectRecord]]) -> None:
        """Copy the ``selected`` keys, which start with ``prefix``. Raises: SosError, OSError."""
        copy = await self._ingest.protection(self._into)
        self._lacking_restriction = lacking_restriction(self._protection, copy)
        async with self._reader.serving(
            self._bodies, parallel=parallel_tasks(_READS_MAX), count_max=_READ_BODIES_MAX
        ):
            await self._copier.run(
                self._pending_keys(prefix, selected), self._copy_key, batches_max=_BATCHES_MAX
            )
        await self._refresh.flush()

    # --- comparing --------------------------------------------------------------------------------
    async def _pending_keys(
        self, prefix: str, selected: Iterator[tuple[str, ObjectRecord]]
    ) -> AsyncIterator[_Key]:
        """Merge the backup's keys with the cluster's listing, and yield those with work to do."""
        cursor = ListingCursor(self._ingest, self._into, prefix)
        for name, current in selected:
            key = _Key(name=name, current=current, chain=VersionChain())
            if listed := [version async for version in cursor.versions_of(name)]:
                await self._compare(key, listed)
            if key.done_count <= current.older or key.chain.markers:
                yield key

    async def _compare(self, key: _Key, listed: list[ListedVersion]) -> None:
        """Count each version as present or omitted, up to the key's current version in the cluster.

        If no restore of this bucket stored that current version, the loop covers all versions, and
        none of them is copied.
        """
        if listed[0].origin == WITHHELD_BY_RESTORE:
            key.chain.current = WITHHELD_BY_RESTORE
        key.chain.markers = [
            ImportedVersion(key=key.name, version=version.version, origin=WITHHELD_BY_RESTORE)
            for version in listed
            if version.origin == WITHHELD_BY_RESTORE
        ]
        listed = [version for version in listed if version.origin != WITHHELD_BY_RESTORE]
        if not listed:
            return
        present = {version.origin or _likeness(version): version for version in listed}
        for record in self._history(key):
            key.done_count += 1
            origin = self._origin(record)
            if origin in present:
                await self._refresh.add(present[origin], self._protected(key, record))
            if origin in present or _likeness(record) in present:
                self.present_count += 1
                self._meter.add_total(-record.size_bytes, -1)
            else:
                self._omit(key, record, _OCCUPIED)
            if origin == listed[0].origin:
                key.chain.current = key.chain.current or origin
                return

    def _history(self, key: _Key) -> Iterator[ObjectRecord]:
        return history(self._rows, self._source.bucket_id, key.name, key.current)

    def _origin(self, record: ObjectRecord) -> bytes:
        lineage = self._formation.owner_id
        bucket_id = self._source.bucket_id
        identity = (lineage, bucket_id, record.order, record.modified_ms, record.etag)
        return origin_of(*identity, is_restored=True)

    # --- storing ----------------------------------------------------------------------------------
    async def _copy_key(self, key: _Key) -> None:
        missing = islice(self._history(key), key.done_count, None)
        for records in runs_of(missing, body_size):
            reads = [self._reader.submit(record) for record in records]
            bodies = [await read for read in reads]
            outcomes = await self._store_run(key, records, bodies)
            for record, body in zip(records, bodies, strict=True):
                origin = self._origin(record)
                copy = partial(self._copy, key, record, body, outcomes.get(origin))
                if await key.chain.append(origin, copy) is Result.HELD_BACK:
                    self._omit(key, record, _HELD_BACK)
        if (lacking := key.lacking) is None:
            if key.chain.current is not None:
                await self._copier.release(key.chain)
        elif await self._copier.withhold(
            key.name, key.chain, WITHHELD_BY_RESTORE, key.current.modified_ms
        ):
            self._on_omission(replace(lacking, reason=lacking.reason + _WITHHELD))
        else:
            self._on_omission(replace(lacking, has_gone_back=True))

    async def _store_run(
        self, key: _Key, records: list[ObjectRecord], bodies: list[Body | None]
    ) -> dict[bytes, Outcome]:
        """Store the versions up to the first that is damaged or large."""
        run = []
        for record, body in zip(records, bodies, strict=True):
            if key.chain.has_failed or not isinstance(body, bytes):
                break
            run.append((self._new_version(key, record, None), body))
        return await self._copier.store_run(key.chain, run)

    async def _copy(
        self,
        key: _Key,
        record: ObjectRecord,
        body: Body | None,
        outcome: Outcome | None,
        follows: bytes | None,
    ) -> Result:
        """Store a version unless its run gave an ``outcome``, and report what happened."""
        if body is None:
            return self._omit_damaged(key, record)
        if outcome is None:
            async with nullcontext() if _is_small(record) else self._streams:
                outcome = await self._copier.store(self._new_version(key, record, follows), body)
        if self._read_error is not None:
            raise self._read_error
        if outcome.status in (Status.BODY_FAILED, Status.BAD_DIGEST):
            return self._omit_damaged(key, record)
        if not outcome.is_ok:
            key.is_occupied = outcome.status in (Status.CLIENT_WROTE, Status.OUT_OF_ORDER)
            self._omit(key, record, outcome.reason or _OCCUPIED)
            return Result.FAILED
        self.restored_count += 1
        self.restored_bytes += record.size_bytes
        self._meter.advance(record.size_bytes if _is_small(record) else 0, 1)
        return Result.STORED

    def _new_version(self, key: _Key, record: ObjectRecord, follows: bytes | None) -> NewVersion:
        parts = parts_of(self._rows, record)
        record = self._protected(key, record)
        return replace(
            version_of(key.name, record, parts, self._origin(record)),
            follows=follows,
            is_null=record.is_null,
            acl=record.acl,
            owner=record.owner,
        )

    def _protected(self, key: _Key, record: ObjectRecord) -> ObjectRecord:
        """Return the version with the ACL and the lock that its copy gets."""
        record = self._later.applied_to(key.name, record)
        acl = self._acl_of(record)
        lock = record.lock if self._has_lock else None  # A removed mirror has inactive locks.
        return (
            record
            if (acl, lock) == (record.acl, record.lock)
            else replace(record, acl=acl, lock=lock)
        )

    def _acl_of(self, record: ObjectRecord) -> str:
        if not self._lacking_restriction or record.acl in OWNER_ONLY_ACLS:
            return record.acl
        if not self._has_dropped_acl:
            self._has_dropped_acl = True
            reason = f"objects got a private ACL, because {self._lacking_restriction}"
            self._on_omission(Omission(bucket=self._source.name, reason=reason))
        return ""

    def _report_stale(self, key: str, record: ObjectRecord, reason: str) -> None:
        secret = self._formation.token_secret
        self._on_omission(omitted_version(secret, self._source.name, key, record, reason))

    def _omit_damaged(self, key: _Key, record: ObjectRecord) -> Result:
        self._omit(key, record, DAMAGED)
        return Result.SKIPPED if self._skips_damaged else Result.FAILED

    def _omit(self, key: _Key, record: ObjectRecord, reason: str) -> None:
        secret = self._formation.token_secret
        omission = omitted_version(secret, self._source.name, key.name, record, reason)
        if record is key.current and key.chain.current is not None and not key.is_occupied:
            key.lacking = omission
        else:
            self._on_omission(omission)
        self._meter.add_total(-record.size_bytes, -1)

    # --- bodies -----------------------------------------------------------------------------------
    async def _bodies(self, batch: Sequence[ObjectRecord]) -> list[Body | None]:
        """Read the small bodies, with None for a damaged one. The others are streamed later."""
        wanted = [record.blob for record in batch if record.blob and _is_small(record)]
        bodies: list[Body | None] = []
        async with aclosing(self._read_bodies(wanted)) as items:
            for record in batch:
                if not _is_small(record):
                    bodies.append(partial(self._stream, record))
                elif record.blob:
                    bodies.append(await whole_body(items, body_size(record)))
                else:
                    bodies.append(b"")
        return bodies

    async def _stream(self, record: ObjectRecord) -> AsyncGenerator[bytes]:
        try:
            extents = stored_extents(self._rows, record)
            async with aclosing(self._read_bodies([extent.blob for extent in extents])) as items:
                for extent in extents:
                    async for item in next_body(items):
                        if isinstance(item, Unreadable):
                            raise _BodyDamaged(DAMAGED)
                        if data := item.within(extent.start, extent.stop):
                            self._meter.advance(len(data))
                            yield data
        except _BodyDamaged:
            raise
        except (SosError, OSError) as error:
            self._read_error = error  # An unreachable backup must not count as a damaged one.
            raise


def _is_small(record: ObjectRecord) -> bool:
    return record.manifest is None and body_size(record) <= WHOLE_BYTES_MAX


def _likeness(version: ObjectRecord | ListedVersion) -> tuple[int, str]:
    """Identify a version by its time and ETag.

    A restore into the original bucket finds versions that clients wrote, which have no origin.
    """
    return version.modified_ms, "" if version.is_marker else version.etag
