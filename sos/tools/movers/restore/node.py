"""Builds the data directory of a single node from a backup.

The file ``DIR/restoring`` is written first, and every command refuses a directory that has it. It
is removed after the catalog has passed the audit of `sos verify` and the file system is synced. A
repeated restore of the same backup keeps the blob files that pass verification. The file also holds
the new cluster id, by which a repeated restore recognizes the blob disks that it has marked.

The journal holds two placeholder entries, so a node that joins fetches a snapshot.
"""

import asyncio
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from copy import replace
from typing import Final

from msgspec import Struct

from sos.base.crypto.key_wrapping import KeyWrapper
from sos.base.errors import StartRefused
from sos.base.failpoints import hit
from sos.base.features import check_level
from sos.base.timing.clock import SystemClock, SystemIds
from sos.catalog.rules.history.schedules import expires_history
from sos.catalog.schema.codec import encode_formation
from sos.catalog.schema.model import AccessKeyRecord, BucketSetting, Member, NodeId
from sos.catalog.schema.replicas.placement import FULL_REPLICATION
from sos.catalog.schema.tables import PLACEMENT
from sos.catalog.store.environment import make_generation, write_pointer
from sos.cluster.bootstrap.identity import (
    INCARNATION_BYTES,
    MARK_NAME,
    PARTS,
    DataDirectory,
    Empty,
    Identity,
    check_name,
)
from sos.cluster.bootstrap.only_member import OnlyMember
from sos.config import region_file, restored_settings, root_keys_file
from sos.config.assembly import NODE_PORT_DEFAULT
from sos.config.model import S3Config
from sos.host.storage.atomic_file import write_file
from sos.net.address import Address
from sos.raft.engine import NO_OP
from sos.raft.log.journal import open_journal
from sos.shared.differences import ProtectionDifference, in_bucket
from sos.tools.movers.backup.body_index import BodyIndex
from sos.tools.movers.backup.manifest import Manifest
from sos.tools.movers.backup.repository import Repository
from sos.tools.movers.backup.runs import read_rows
from sos.tools.movers.restore.bodies import BodyRestorer
from sos.tools.movers.restore.catalog import (
    NewCluster,
    complete_catalog,
    copy_rows,
    damaged_objects,
    plan_cluster,
)
from sos.tools.movers.restore.cluster_changes import ClusterChanges, lacking_minio_settings
from sos.tools.movers.restore.disks import BlobDisks
from sos.tools.movers.restore.staging import (
    BODY_OVERHEAD_BYTES,
    ROW_BYTES,
    DamagedBackup,
    OnOmission,
    Staging,
    decoding_rows,
    open_staging,
)
from sos.tools.movers.restore.target import Target
from sos.tools.transfer.meter import Meter

_GENERATION: Final = 1
_DEFAULT_ADDRESS: Final = Address(host="127.0.0.1", port=NODE_PORT_DEFAULT)
_DEFAULTS: Final = S3Config(superset=False, new_bucket_acl="enforced", any_region=True)


class NodeRequest(Struct, frozen=True, kw_only=True):
    """The node to build. ``master_keys`` may be empty: they are only checked."""

    data: str
    name: str
    blob_dirs: tuple[str, ...]
    reuses_disks: bool
    is_metadata_only: bool
    skips_damaged: bool
    master_keys: KeyWrapper
    drive_address: Address | None = None  # Set for the first of several drives.


class RestoredNode(Struct, frozen=True, kw_only=True):
    """The result of a full restore. ``index`` is the first log index of the new cluster."""

    data: str
    node: str
    cluster_id: str
    index: int
    region: str
    root_access_key: str
    has_root_keys_file: bool
    lost_count: int
    warnings: tuple[str, ...]
    blob_dirs: tuple[str, ...]
    backup_replicas: int | str  # A number, or "all". The restored node starts with "all".
    backup_repair_after_s: int
    backup_erasure: str  # K+M, or "off". The restored node starts with "off".
    backup_erasure_after_s: int
    missing_count: int  # The blobs that are left for `--missing`.
    missing_bytes: int
    protection_differences: tuple[ProtectionDifference, ...]
    drives: tuple[str, ...] = ()
    listen: str | None = None  # The `--listen` that the drives need.
    erasure: str = "off"
    backup_has_erasure_after: bool = False  # The operator had set ``backup_erasure_after_s``.
    has_lifecycle_rules: bool = False
    expires_history: bool = False  # A bucket has a history window or a snapshot schedule.


async def restore_node(
    repository: Repository,
    manifest: Manifest,
    request: NodeRequest,
    *,
    meter: Meter,
    on_omission: OnOmission,
) -> RestoredNode:
    """Fill a new or empty data directory. No node can start on it unless this returns.

    Raises: DamagedBackup, after ``on_omission`` has named every damaged object; StartRefused,
    SosError, OSError.
    """
    name = request.name
    check_request(manifest, request)
    target = Target(request.data, manifest.backup_id)
    disks = BlobDisks(target, request.blob_dirs, node=name, reuses=request.reuses_disks)
    ids = SystemIds()
    identity = Identity(
        name=name,
        incarnation=ids.random_bytes(INCARNATION_BYTES).hex(),
        boot=0,
        epoch=0,
        formation=Empty(),
    )
    member = _member(identity.node, request.drive_address or _DEFAULT_ADDRESS)
    cluster = await plan_cluster(repository, manifest, member, target.cluster_id, ids)
    _check_space(disks, manifest, cluster, is_metadata_only=request.is_metadata_only)
    meter.begin("reading the backup's index")
    async with await BodyIndex.load(repository) as index:
        with target.filling(keeps_marker=request.drive_address is not None), disks.filling():
            catalog = target.path / "catalog"
            bodies = BodyRestorer(
                repository,
                index,
                disks=disks,
                defers_blobs=request.is_metadata_only,
                node=identity.node,
                level=cluster.level,
                meter=meter,
            )
            with open_staging(make_generation(catalog, _GENERATION), manifest) as staging:
                meter.begin(
                    "restoring",
                    total_bytes=manifest.body_bytes,
                    total_count=manifest.body_count,
                    unit="bodies",
                )
                dropped = await copy_rows(read_rows(repository, manifest), staging, bodies)
                changes = _read_original(staging, cluster, dropped)
                meter.begin("checking the catalog", total_count=manifest.row_count, unit="rows")
                await _complete(staging, cluster, bodies, meter, on_omission)
                if bodies.lost and not request.skips_damaged:
                    raise DamagedBackup(
                        "the backup is damaged, so the restore is unfinished: try another "
                        "--backup, or add --skip-damaged to restore everything except the objects "
                        "listed"
                    )
                with staging.reading() as rows:
                    root = rows.root_key()
                    buckets = rows.buckets()
                    has_expiring_history = any(expires_history(rows, bucket) for bucket in buckets)
                    differences = changes.differences(rows)
                    differences += in_bucket("", lacking_minio_settings(manifest.minio_settings))
                    warnings = changes.warnings() + disks.set_aside(rows.has_blob_file)
            meter.begin("syncing the disk")
            write_pointer(catalog, _GENERATION)
            _write_node(target, identity, cluster, root, manifest)
    return RestoredNode(
        data=str(target.path),
        node=identity.node,
        cluster_id=cluster.formation.cluster_id.hex(),
        index=cluster.state.index,
        region=cluster.formation.region,
        root_access_key=root.access_key,
        has_root_keys_file=bool(root.secret_key),
        lost_count=len(bodies.lost),
        warnings=(*target.warnings, *warnings),
        blob_dirs=disks.flags,
        backup_replicas=cluster.old_policy.replicas or "all",
        backup_repair_after_s=cluster.old_policy.away_s,
        backup_erasure=str(cluster.old_policy.erasure or "off"),
        backup_erasure_after_s=cluster.old_policy.erasure_after_s,
        backup_has_erasure_after=cluster.old_policy.has_chosen_age,
        missing_count=bodies.deferred_count,
        missing_bytes=bodies.deferred_bytes,
        protection_differences=tuple(differences),
        has_lifecycle_rules=any(bucket.has(BucketSetting.LIFECYCLE) for bucket in buckets),
        expires_history=has_expiring_history,
    )


def _read_original(staging: Staging, cluster: NewCluster, dropped: set[bytes]) -> ClusterChanges:
    old = cluster.old_policy
    if replace(old, revision=0, nodes=(), may_have_fragments=False) == FULL_REPLICATION:
        dropped = dropped - {PLACEMENT.prefix}  # Its row held only the defaults.
    with staging.reading() as rows, decoding_rows():
        return ClusterChanges(rows, dropped)


def _check_space(
    disks: BlobDisks, manifest: Manifest, cluster: NewCluster, *, is_metadata_only: bool
) -> None:
    body_bytes = manifest.body_bytes + manifest.body_count * BODY_OVERHEAD_BYTES
    blob_bytes = cluster.state.blob_bytes + cluster.state.blob_count * BODY_OVERHEAD_BYTES
    disks.check_space(
        catalog_bytes=manifest.row_count * ROW_BYTES + max(body_bytes - blob_bytes, 0),
        blob_bytes=0 if is_metadata_only else blob_bytes,
    )


def check_request(manifest: Manifest, request: NodeRequest) -> None:
    """Raise StartRefused unless the name, this release and the master keys suit the backup."""
    check_name(request.name)
    check_level(f"the backup {manifest.backup_id}", manifest.feature_level)
    given = request.master_keys.key_ids()
    missing = [key_id for key_id in manifest.master_key_ids if key_id not in given]
    if given and missing:
        raise StartRefused(
            f"the backup {manifest.backup_id} needs master key {' and '.join(missing)}, but got "
            f"{', '.join(given)}: give the keys that the cluster had at the time of the backup"
        )


def _member(node: NodeId, address: Address) -> Member:
    """Return the new cluster's only member. It corrects its own addresses when it starts."""
    return Member(
        node=node,
        address=str(address),
        blob_address=str(Address(host=address.host, port=address.port + 1)),
        s3_address="",  # A guess would send commands to another server.
    )


async def _complete(
    staging: Staging,
    cluster: NewCluster,
    bodies: BodyRestorer,
    meter: Meter,
    on_omission: OnOmission,
) -> None:
    """Complete the catalog and name its damaged objects, in a thread that a signal can stop."""
    is_cancelled = threading.Event()

    def on_rows(count: int) -> None:
        meter.done_count = count
        if is_cancelled.is_set():
            raise asyncio.CancelledError

    def complete() -> None:
        now_ms = SystemClock().wall_ms()
        has_absent = bool(bodies.lost or bodies.deferred_count)
        complete_catalog(
            staging, cluster, now_ms=now_ms, has_absent_bodies=has_absent, on_rows=on_rows
        )
        if bodies.lost:
            with staging.reading() as rows:
                for omission in damaged_objects(rows, bodies.lost):
                    on_omission(omission)

    with ThreadPoolExecutor(1) as pool:  # Its exit waits, because the thread uses the environment.
        try:
            await asyncio.get_running_loop().run_in_executor(pool, complete)
        finally:
            is_cancelled.set()


def _write_node(
    target: Target,
    identity: Identity,
    cluster: NewCluster,
    root: AccessKeyRecord,
    manifest: Manifest,
) -> None:
    """Write the journal and the small files. The identity is last."""
    disk = target.disk
    path = str(target.path)
    formation = cluster.formation
    directory = DataDirectory(disk, path, identity)
    for part in PARTS:
        write_file(disk, directory.part(part), MARK_NAME, f"{identity.incarnation}\n".encode())
    index = cluster.state.index
    term = cluster.state.term
    journal = open_journal(
        disk,
        directory.part("journal"),
        incarnation=identity.incarnation,
        segment_bytes=target.sizes().segment,
    )
    with closing(journal):
        # These placeholders give a snapshot its boundary. A node that joins needs that snapshot.
        journal.reset_to([(NO_OP, index - 1, 0), (NO_OP, index, term)])
        journal.setCurrentTerm(term, None)
    OnlyMember(disk, path).mark(is_only=True)
    if root.secret_key:
        pair = root_keys_file.RootPair(root.access_key, root.secret_key)
        write_file(disk, path, root_keys_file.FILE_NAME, root_keys_file.render_file(pair))
    else:  # The secret is sealed, and must stay so on disk. The node provides it while it runs.
        write_file(disk, path, root_keys_file.PENDING_NAME, b"")
    if formation.region != _DEFAULTS.region:
        write_file(disk, path, region_file.FILE_NAME, f"{formation.region}\n".encode())
    restored_settings.record_restrictions(path, manifest.minio_settings)
    hit("restore.before_identity")
    directory.write_formed(cluster_id=formation.cluster_id, record=encode_formation(formation))
