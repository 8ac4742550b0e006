"""Turns a backup's rows into the catalog of a new cluster with one member.

The declaration of each table says whether its rows are copied (see ``sos.catalog.schema.lives``).
"""

import hashlib
from collections.abc import AsyncIterator, Callable, Iterator, Set
from copy import replace
from itertools import groupby
from typing import Final

from msgspec import Struct

from sos.base.failpoints import hit
from sos.base.features import LEVEL_BASE, check_level, check_version
from sos.base.timing.clock import IdSource
from sos.catalog.integrity.audit import audit
from sos.catalog.integrity.repair import BodyRepair
from sos.catalog.rules.mirror.reads import mirrors
from sos.catalog.rules.view import AddMissingReplica
from sos.catalog.schema import keys, records
from sos.catalog.schema.all_tables import NOT_RESTORED
from sos.catalog.schema.backups import LifecyclePause, PauseReason
from sos.catalog.schema.codec import (
    decode_formation,
    decode_member_list,
    encode_formation,
    encode_members,
)
from sos.catalog.schema.commands import Position
from sos.catalog.schema.extents import extents_of
from sos.catalog.schema.mirroring.mirror_tables import MIRRORS
from sos.catalog.schema.mirroring.mirrors import destination_of
from sos.catalog.schema.model import (
    BlobId,
    FormationRecord,
    Member,
    ObjectRecord,
    PartRecord,
)
from sos.catalog.schema.numbering import Numbering
from sos.catalog.schema.records import CatalogState
from sos.catalog.schema.replicas.placement import FULL_REPLICATION, PlacementPolicy
from sos.catalog.schema.security.identity_tables import IDENTITY_INDEX, SEAL_NUMBERS
from sos.catalog.schema.snapshots.bucket_tasks import HIDDEN_PREFIX
from sos.catalog.schema.tables import LIFECYCLE_PAUSES, NUMBERING, PLACEMENT, WHOLE_CLUSTER
from sos.catalog.store.reading.row_reader import RowReader
from sos.catalog.store.reading.scans import image_names, images_of
from sos.catalog.store.writing.apply import CHAIN_BYTES, FORMAT_VERSION
from sos.catalog.store.writing.blob_writer import BlobRowWriter
from sos.catalog.store.writing.writer import RowWriter
from sos.config.parsers import REGION
from sos.tools.movers.backup.manifest import Manifest
from sos.tools.movers.backup.repository import Repository
from sos.tools.movers.backup.runs import read_rows
from sos.tools.movers.restore.bodies import BodyRestorer
from sos.tools.movers.restore.staging import (
    DAMAGED,
    InvalidCatalog,
    Omission,
    Row,
    Staging,
    current_versions,
    decoding_rows,
    history,
    omitted_version,
    stored_extents,
)

# These rows of restored tables also belong to the old cluster.
_SEAL_INDEX: Final = IDENTITY_INDEX.row_key(SEAL_NUMBERS)
_DROPPED_ROWS: Final = frozenset(
    {keys.STATE_KEY, keys.MEMBERS_KEY, keys.REMOVED_KEY, keys.DROPPING_KEY}
)
_BATCH_ROWS: Final = 2048  # One transaction, with at most 32 MiB of inline bodies.
# The old cluster may have issued version ids after the backup. The new log starts at least this
# many entries later, so none of those ids is issued again.
_INDEX_GAP: Final = 1 << 32
_INDEX_MAX: Final = 1 << 46  # See ``Position.number``.
_FIRST_TERM: Final = 1


class NewCluster(Struct, frozen=True, kw_only=True):
    """The formation record and the first state of the restored cluster."""

    formation: FormationRecord
    state: CatalogState
    level: int
    member: Member
    old_policy: PlacementPolicy  # The backup's policy, which a single member cannot satisfy.
    old_epoch: int
    gap: int  # How far the new index is beyond the old index and epoch.


async def plan_cluster(
    repository: Repository, manifest: Manifest, member: Member, cluster_id: bytes, ids: IdSource
) -> NewCluster:
    """Derive the new cluster from the backup's metadata. Raises: InvalidCatalog, NewerFormat."""
    rows = read_rows(repository, manifest, keys.META, keys.behind(keys.META))
    meta = {row_key: stored async for row_key, stored in rows}
    rows = read_rows(repository, manifest, PLACEMENT.prefix, keys.successor(PLACEMENT.prefix))
    policies = [row async for row in rows]
    with decoding_rows():
        version, _ = records.decode_number_and_bytes(keys.FORMAT_KEY, meta[keys.FORMAT_KEY])
        check_version("the backup's catalog", version, FORMAT_VERSION)
        level = LEVEL_BASE
        if keys.LEVEL_KEY in meta:
            level = records.decode_level(keys.LEVEL_KEY, meta[keys.LEVEL_KEY])
        check_level("the backup's catalog", level)
        formation = decode_formation(records.unseal(keys.FORMATION_KEY, meta[keys.FORMATION_KEY]))
        old_policy = PLACEMENT.decode(*policies[0]) if policies else FULL_REPLICATION
        REGION.parse(formation.region)
        state = records.decode_state(keys.STATE_KEY, meta[keys.STATE_KEY])
        _, members = records.decode_number_and_bytes(keys.MEMBERS_KEY, meta[keys.MEMBERS_KEY])
        epoch, _ = decode_member_list(members)
        # The new cluster has epoch 0, so its index takes over the old epoch's share of each number.
        # The random part keeps two restores of one backup from issuing the same version ids.
        last = Position(index=state.index, ordinal=0, epoch=epoch).number >> 16
        index = last + _INDEX_GAP + int.from_bytes(ids.random_bytes(4), "big")
    if not _INDEX_GAP < index < _INDEX_MAX:
        raise InvalidCatalog(f"its log index {last} is out of range")
    # The record never changes, and nodes that join would dial any address in it.
    founder = replace(member, address="", blob_address="", s3_address="")
    return NewCluster(
        member=member,
        old_policy=old_policy,
        old_epoch=last - state.index,
        gap=index - last,
        formation=replace(formation, cluster_id=cluster_id, members=(founder,)),
        state=replace(
            state,
            index=index,
            term=_FIRST_TERM,
            chain=hashlib.blake2b(cluster_id, digest_size=CHAIN_BYTES).digest(),
            gc_watermark=index,  # This rejects every old blob id, so no tombstone is needed.
            forgotten_count=0,
        ),
        level=level,
    )


async def copy_rows(rows: AsyncIterator[Row], staging: Staging, bodies: BodyRestorer) -> set[bytes]:
    """Append the rows that the new cluster keeps, and restore the bodies that they name.

    Return the prefixes of the tables that had rows and were left out.
    """
    dropped: set[bytes] = set()
    batch: list[Row] = []
    async for row_key, stored in rows:
        if row_key.startswith(NOT_RESTORED):
            dropped.add(row_key[: keys.PREFIX_BYTES])
        elif not row_key.startswith(_SEAL_INDEX) and row_key not in _DROPPED_ROWS:
            batch.append((row_key, stored))
        if len(batch) == _BATCH_ROWS:
            await _copy_batch(batch, staging, bodies)
            batch = []
    await _copy_batch(batch, staging, bodies)
    return dropped


async def _copy_batch(batch: list[Row], staging: Staging, bodies: BodyRestorer) -> None:
    restored: list[Row] = []
    for table, rows in groupby(batch, lambda row: row[0][: keys.PREFIX_BYTES]):
        if table == keys.BLOB:
            restored += await bodies.restore_blobs(list(rows))
        elif table == keys.INLINE:
            restored += await bodies.restore_inline(list(rows))
        else:
            restored += rows
    staging.append(restored)
    hit("restore.rows.written")


def complete_catalog(
    staging: Staging,
    cluster: NewCluster,
    *,
    now_ms: int,
    has_absent_bodies: bool,
    on_rows: Callable[[int], None],
) -> None:
    """Add the new cluster's rows, and audit the catalog as `sos verify` does.

    Raises: InvalidCatalog.
    """
    index = cluster.state.index
    member = cluster.member
    with staging.writing() as transaction, decoding_rows():
        rows = RowWriter(transaction, replace(cluster.state, record_sum=staging.record_sum))
        rows.replace(keys.FORMATION_KEY, encode_formation(cluster.formation))
        rows.add(keys.MEMBERS_KEY, records.encode_number_and_bytes(index, encode_members([member])))
        rows.set_replica_counters(member.node, (index, 0, 0, 0))
        pause = LifecyclePause(reason=PauseReason.RESTORE, since_ms=now_ms)
        rows.replace(LIFECYCLE_PAUSES.row_key(WHOLE_CLUSTER), LIFECYCLE_PAUSES.encode(pause))
        if (old := rows.get(NUMBERING, None)) is not None:
            # With the gap, the numbers would be ahead of the clock, which then could not order the
            # ids of two restores.
            new = Numbering(
                skipped=max(old.skipped - cluster.gap, 0), lead=old.lead + cluster.old_epoch
            )
            rows.replace(NUMBERING.row_key(None), NUMBERING.encode(new))
        for mirror in mirrors(rows):  # A running mirror would overwrite the restored objects.
            paused = replace(mirror, is_paused=True)
            rows.replace(MIRRORS.row_key(mirror.bucket), MIRRORS.encode(paused))
        if has_absent_bodies:
            _record_absent_bodies(rows, member)
        rows.finish()
        rows.root_key()  # Without this row, the node could not start.
        audit(transaction, _refuse, on_rows)


def _record_absent_bodies(rows: RowWriter, member: Member) -> None:
    """Make each absent body a missing replica without holders, as a salvage does."""
    blobs = BlobRowWriter(rows)
    for row in rows.scan_rows(keys.BLOB, keys.BLOB):
        blob = records.decode_blob(*row)
        if not blob.holders:
            blobs.perform(AddMissingReplica(member.node, blob.blob, blob.size_bytes))
    BodyRepair(rows).repair_missing(())


def _refuse(where: str, what: str) -> None:
    raise InvalidCatalog(f"{where} {what}".strip())


def damaged_objects(rows: RowReader, lost: Set[BlobId]) -> Iterator[Omission]:
    """Yield the versions, before-images and uploads of a completed catalog with a lost body."""

    def is_lost(record: ObjectRecord | PartRecord) -> bool:
        extents = (
            extents_of(record) if isinstance(record, PartRecord) else stored_extents(rows, record)
        )
        return any(extent.blob in lost for extent in extents)

    secret = rows.formation().token_secret
    for row in rows.scan_rows(keys.BUCKET, keys.BUCKET):
        bucket = records.decode_bucket(*row)
        bucket = replace(bucket, name=destination_of(bucket.name).removeprefix(HIDDEN_PREFIX))
        for key, current in current_versions(rows, bucket.bucket_id):
            for record in history(rows, bucket.bucket_id, key, current):
                if is_lost(record):
                    yield omitted_version(secret, bucket.name, key, record, DAMAGED)
        for row_key, record in images_of(rows, bucket.bucket_id):
            if is_lost(record):
                key, snapshots = image_names(rows, row_key)
                omission = omitted_version(secret, bucket.name, key, record, DAMAGED)
                yield replace(omission, snapshots=snapshots)
        for name, upload in rows.uploads_of_bucket(bucket.bucket_id):
            if any(map(is_lost, rows.parts(upload).values())):
                reason = "a part of an unfinished upload is missing or damaged in the backup"
                yield Omission(
                    bucket=bucket.name, key=name.decode(), reason=reason, is_damaged=True
                )
