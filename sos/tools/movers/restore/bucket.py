"""Restores one bucket, or a prefix of it, into a running cluster.

`sos restore --bucket` copies the bucket's rows to a temporary catalog, and merges them with the
target bucket's listing. It continues a key only from a version whose origin is in that key's
history, so it resumes without any state of its own.
"""

import tempfile
from collections.abc import Iterator
from contextlib import closing
from copy import replace
from itertools import chain
from pathlib import Path

from msgspec import Struct

from sos.base.errors import StartRefused
from sos.base.features import check_level
from sos.catalog.schema import keys, lives, records
from sos.catalog.schema.all_tables import ALL_TABLES
from sos.catalog.schema.buckets.bucket_aspects import Owner
from sos.catalog.schema.buckets.protection import BucketProtection
from sos.catalog.schema.model import ROOT_ACCOUNT, BlobId, BucketRecord, BucketSetting, ObjectRecord
from sos.catalog.schema.snapshots.history_tables import (
    IMAGE_KEYS,
    IMAGE_LOG,
    IMAGES,
    LOG_BLOCKS,
    MIRROR_LEASES,
    SNAPSHOT_ORDER,
)
from sos.catalog.store.reading.row_reader import RowReader
from sos.net.address import Address
from sos.s3.access.reports.exposure import exposure_of_settings
from sos.s3.protection.denied_readers import denies_by_holder
from sos.service.ingest.restore_plan import RestorePlan
from sos.shared.differences import ProtectionDifference
from sos.tools.movers.backup.body_index import BodyIndex
from sos.tools.movers.backup.manifest import Manifest
from sos.tools.movers.backup.repository import Repository
from sos.tools.movers.backup.runs import read_row_batches, read_rows
from sos.tools.movers.restore.access_check import AccessCheck, refuse_other_origins
from sos.tools.movers.restore.bucket_setup import BucketSetup
from sos.tools.movers.restore.later_protection import Command, LaterProtection
from sos.tools.movers.restore.missing import BlobRepair
from sos.tools.movers.restore.original import Original
from sos.tools.movers.restore.staging import (
    OnOmission,
    Staging,
    decoding_rows,
    history,
    open_staging,
    snapshot_versions,
    stored_extents,
    visible_versions,
)
from sos.tools.movers.restore.versions import VersionRestore
from sos.tools.transfer.bulk_client import BulkClient
from sos.tools.transfer.ingest_client import IngestClient
from sos.tools.transfer.meter import Meter


class BucketRequest(Struct, frozen=True, kw_only=True):
    """What to restore, and the cluster that receives it."""

    bucket: str
    into: str
    prefix: str
    skips_damaged: bool
    admin: Address
    root_secret: str
    snapshot: str | None = None  # Restore this state instead of the backup's present.
    allows_namesakes: bool = False
    allows_denied_readers: bool = False


class RestoredBucket(Struct, frozen=True, kw_only=True):
    """The result of a bucket restore. The counts include delete markers."""

    bucket: str
    into: str
    prefix: str
    snapshot: str | None
    restored_count: int
    restored_bytes: int
    present_count: int  # The versions that the bucket already had.
    repaired_count: int  # The blobs of those versions that were missing, and are back.
    has_lifecycle_rules: bool
    notes: tuple[str, ...]
    grant_commands: tuple[Command, ...]  # They add the grants that the original has withdrawn.
    protection_differences: tuple[ProtectionDifference, ...]


async def restore_bucket(
    repository: Repository,
    manifest: Manifest,
    request: BucketRequest,
    *,
    meter: Meter,
    on_omission: OnOmission,
) -> RestoredBucket:
    """Create or prepare the bucket, and store the versions that it lacks. This can be repeated.

    Raises: StartRefused if nothing was changed; SosError, OSError.
    """
    check_level(f"the backup {manifest.backup_id}", manifest.feature_level)
    source = await _find_bucket(repository, manifest, request.bucket)
    async with BulkClient(request.admin, request.root_secret) as bulk:
        ingest = IngestClient(bulk)
        kms_key = await ingest.kms_key()
        setup = BucketSetup(
            ingest,
            source,
            request.into,
            admin=request.admin,
            root_secret=request.root_secret,
            backup_ms=manifest.created_ms,
            allows_namesakes=request.allows_namesakes,
        )
        await setup.check()
        with (
            tempfile.TemporaryDirectory(prefix="sos-restore-") as directory,
            open_staging(Path(directory), manifest) as staging,
        ):
            meter.begin("reading the backup's catalog", unit="rows")
            await _stage(repository, manifest, _ranges(source, request), staging, meter)
            async with await BodyIndex.load(repository) as index:
                with staging.reading() as rows:
                    original = _original(rows, source, request, manifest)
                    # The original's own cluster still applies its origins to the new bucket.
                    if setup.root_id != original.protection.root_id:
                        original.keep_origins(manifest.minio_settings)
                    count, size_bytes = _totals(rows, source, request)
                    check = AccessCheck(
                        bulk, source.name, request.prefix, lambda: _histories(rows, source, request)
                    )
                    protection = original.protection
                    later = LaterProtection(ingest, request.into, protection)
                    present = await setup.present_original(protection)
                    if present and request.into != request.bucket:
                        protection = await later.limit_to(present, check)
                    if not request.allows_denied_readers:
                        protection = await setup.withhold_kms_readers(
                            protection, kms_key, _versions(rows, source, request)
                        )
                    await setup.choose_owner(protection)
                    plan = _plan(rows, request, setup, protection, has_original=bool(present))
                    if not request.allows_denied_readers:
                        await check.refuse_denied_readers(plan)
                        if present and not setup.writes_settings:
                            refuse_other_origins(await ingest.protection(request.into), present)
                    await setup.prepare(protection, on_omission)
                    if setup.writes_settings and not request.allows_denied_readers:
                        # The cluster may have refused a setting that the plan relied on.
                        await check.refuse_denied_readers(replace(plan, keeps_settings=True))
                    meter.begin(
                        "restoring", total_bytes=size_bytes, total_count=count, unit="versions"
                    )
                    copier = VersionRestore(
                        repository,
                        index,
                        ingest,
                        rows,
                        source=source,
                        protection=protection,
                        later=later,
                        into=request.into,
                        skips_damaged=request.skips_damaged,
                        meter=meter,
                        on_omission=on_omission,
                    )
                    await copier.copy(request.prefix, _selected(rows, source, request))
                    repaired_count = 0
                    if copier.present_count:
                        with closing(BlobRepair(repository, index, bulk, meter)) as repair:
                            repaired_count = await _repair_present(
                                repair, bulk, rows, source, request=request, on_omission=on_omission
                            )
                    await setup.finish(protection)
                    copy = await ingest.protection(request.into)
                    commands = await later.commands(copy, has_settings=setup.is_own)
                    found = original.differences(
                        copy, lambda: _versions(rows, source, request), kms_key
                    )
    if (exposure := exposure_of_settings(copy)).kind != "private":
        setup.notes.append(f"{request.into} is {exposure.text}.")
    return RestoredBucket(
        bucket=request.bucket,
        into=request.into,
        prefix=request.prefix,
        snapshot=request.snapshot,
        restored_count=copier.restored_count,
        restored_bytes=copier.restored_bytes,
        present_count=copier.present_count,
        repaired_count=repaired_count,
        has_lifecycle_rules=BucketSetting.LIFECYCLE in copy.documents,
        notes=tuple(setup.notes),
        grant_commands=commands,
        protection_differences=(*found, *later.differences(), *setup.differences),
    )


def _plan(
    rows: RowReader,
    request: BucketRequest,
    setup: BucketSetup,
    protection: BucketProtection,
    *,
    has_original: bool,
) -> RestorePlan:
    with decoding_rows():
        denies = {} if has_original else denies_by_holder(rows, request.bucket)
    is_of_snapshot = request.snapshot is not None
    return RestorePlan(
        protection=protection.pack(),
        into=request.into,
        owner=setup.owner,
        lacks_owner=not (setup.owner or has_original) and protection.owner_name != ROOT_ACCOUNT,
        allows_namesakes=request.allows_namesakes,
        has_original=has_original,
        keeps_settings=not setup.writes_settings,
        prefix=request.prefix,
        is_of_snapshot=is_of_snapshot,
        has_older_tags=is_of_snapshot,
        former_denies=tuple((label, tuple(texts)) for label, texts in denies.items()),
    )


def _original(
    rows: RowReader, source: BucketRecord, request: BucketRequest, manifest: Manifest
) -> Original:
    with decoding_rows():
        original = Original(
            rows,
            source,
            is_snapshot=request.snapshot is not None,
            allows_namesakes=request.allows_namesakes,
            is_minio_mode=manifest.is_minio_mode,
        )
    original.check_complete()
    return original


async def _repair_present(
    repair: BlobRepair,
    bulk: BulkClient,
    rows: RowReader,
    source: BucketRecord,
    *,
    request: BucketRequest,
    on_omission: OnOmission,
) -> int:
    """Restore the missing blobs of the versions that were already there, and return their number.

    The versions that stay unreadable are omissions.
    """

    def selection() -> Iterator[BlobId]:
        if request.into == request.bucket:  # The versions in a restored copy have other blobs.
            for record in _versions(rows, source, request):
                yield from (extent.blob for extent in stored_extents(rows, record))

    result = await repair.run(selection)
    async for lost in repair.unreadable_objects():
        is_selected = lost.bucket == request.into and lost.key.startswith(request.prefix)
        is_version = lost.version_id and lost.snapshots is None
        if is_selected and is_version and rows.object(source.bucket_id, lost.key):
            on_omission(lost)
    return result.restored_count


def _selected(
    rows: RowReader, source: BucketRecord, request: BucketRequest
) -> Iterator[tuple[str, ObjectRecord]]:
    if request.snapshot is None:
        return visible_versions(rows, source, request.prefix)
    return snapshot_versions(rows, source, request.snapshot, request.prefix)


def _histories(
    rows: RowReader, source: BucketRecord, request: BucketRequest
) -> Iterator[tuple[str, ObjectRecord, Iterator[ObjectRecord]]]:
    for key, current in _selected(rows, source, request):
        yield key, current, history(rows, source.bucket_id, key, current)


def _versions(
    rows: RowReader, source: BucketRecord, request: BucketRequest
) -> Iterator[ObjectRecord]:
    return chain.from_iterable(versions for *_, versions in _histories(rows, source, request))


async def _find_bucket(repository: Repository, manifest: Manifest, name: str) -> BucketRecord:
    row_key = keys.bucket_key(name)
    rows = [row async for row in read_rows(repository, manifest, row_key, row_key + b"\x00")]
    if not rows:
        raise StartRefused(
            f"the backup {manifest.backup_id} has no bucket {name!r}: if the bucket was deleted "
            "before that backup, choose an earlier one with --backup"
        )
    with decoding_rows():
        return records.decode_bucket(*rows[0])


def _reads_history(source: BucketRecord, request: BucketRequest) -> bool:
    return request.snapshot is not None or source.switch is not None


def _ranges(source: BucketRecord, request: BucketRequest) -> list[bytes]:
    """Return the prefixes of the rows to stage. Long keys and parts are not sorted by bucket."""
    with decoding_rows():
        own = keys.root_node(source.bucket_id)[keys.PREFIX_BYTES :]
    by_id = keys.SETTING, keys.OBJECT, keys.VERSION, SNAPSHOT_ORDER.prefix, MIRROR_LEASES.prefix
    ranges = [
        keys.META,
        keys.OBJECT_DEEP,
        keys.PART,
        keys.MANIFEST,
        *(prefix + own for prefix in by_id),
    ]
    if _reads_history(source, request):
        of_history = IMAGES.prefix, IMAGE_KEYS.root, IMAGE_LOG.prefix, LOG_BLOCKS.prefix
        ranges += [IMAGE_KEYS.deep, *(prefix + own for prefix in of_history)]
    for table in ALL_TABLES:  # The bucket's protection also depends on these small tables.
        life = table.life
        if life.owner is Owner.BUCKET_NAME or life is lives.IDENTITIES or life is lives.ENCRYPTION:
            ranges.append(table.prefix)
    return sorted(ranges)


async def _stage(
    repository: Repository, manifest: Manifest, ranges: list[bytes], staging: Staging, meter: Meter
) -> None:
    for start in ranges:
        async for batch in read_row_batches(repository, manifest, start, keys.successor(start)):
            staging.append(batch)
            meter.advance(count=len(batch))


def _totals(rows: RowReader, source: BucketRecord, request: BucketRequest) -> tuple[int, int]:
    """Return the number and size of the versions. Raises: StartRefused for a wrong selection."""
    if not request.prefix and not _reads_history(source, request):
        return source.object_count + source.version_count, source.size_bytes
    count = size_bytes = 0
    for record in _versions(rows, source, request):
        count += 1
        size_bytes += record.size_bytes
    if request.prefix and not count:
        where = "this backup" if request.snapshot is None else f"the snapshot {request.snapshot}"
        raise StartRefused(
            f"in {where}, no key of the bucket {source.name} starts with {request.prefix!r}"
        )
    return count, size_bytes
