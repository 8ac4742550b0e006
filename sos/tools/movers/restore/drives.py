"""Restores a backup onto the drives of one machine.

The first drive gets the catalog, as with `--metadata-only`. A private store then grows onto the
other drives, and receives the blobs as with `--missing`.

Every drive has the file ``restoring`` until all replicas are counted. Only the private store, which
accepts no S3 client, ignores that file.
"""

import asyncio
from collections.abc import Iterator
from contextlib import closing
from copy import replace
from functools import partial

from sos.admin.client import perform
from sos.admin.operations.members import SET_ERASURE_AGE, NewErasureAge
from sos.base.errors import SosError, StartRefused
from sos.base.limits import MIB
from sos.base.reporting.status_warnings import WarningCode
from sos.base.text.units import format_count
from sos.catalog.schema.replicas.placement import FULL_REPLICATION
from sos.config import loader, restored_settings, root_keys_file
from sos.net.address import Address
from sos.status.drive_plan import REPLICAS, voter_count
from sos.status.status_types import ClusterStatus
from sos.tools.movers.backup.body_index import BodyIndex
from sos.tools.movers.backup.manifest import Manifest
from sos.tools.movers.backup.repository import Repository
from sos.tools.movers.restore.drive_targets import Plan, check_paths, check_space, claimed, marked
from sos.tools.movers.restore.missing import BlobRepair
from sos.tools.movers.restore.node import NodeRequest, RestoredNode, check_request, restore_node
from sos.tools.movers.restore.staging import DAMAGED, DamagedBackup, OnOmission
from sos.tools.movers.restore.store_process import (
    free_node_address,
    private_store,
    store_environment,
)
from sos.tools.transfer.bulk_client import BulkClient
from sos.tools.transfer.meter import Meter


async def restore_drives(
    repository: Repository,
    manifest: Manifest,
    request: NodeRequest,
    *,
    paths: tuple[str, ...],
    listen: str | None,
    master_key: str,
    meter: Meter,
    on_omission: OnOmission,
) -> RestoredNode:
    """Fill empty drives. No store starts on them unless this returns. Raises: as `restore_node`."""
    check_request(manifest, request)
    if manifest.master_key_ids and not master_key:
        raise StartRefused(
            f"a restore onto drives needs master key {' and '.join(manifest.master_key_ids)}: give "
            "--master-key-file, --master-key-command, SOS_MASTER_KEY or MINIO_KMS_SECRET_KEY"
        )
    environment = store_environment(master_key if manifest.master_key_ids else "")
    if (plan := check_paths(paths, manifest.backup_id)) is None:
        flags = {"data": paths[0], "name": "d1"} | ({"listen": listen} if listen else {})
        first_choice = loader.load(flags, environment=environment).node.listen
        address = free_node_address(first_choice, len(paths))
        meter.begin("checking the space")
        is_tight = await check_space(repository, manifest, paths)
    with claimed(paths):
        if plan is None:
            node = await restore_node(
                repository,
                manifest,
                replace(request, name="d1", is_metadata_only=True, drive_address=address),
                meter=meter,
                # If the restore continues despite damage, its last survey names the objects.
                on_omission=(lambda _: None) if request.skips_damaged else on_omission,
            )
            plan = Plan(
                backup_id=manifest.backup_id,
                paths=paths,
                listen=str(address),
                is_tight=is_tight,
                node=node,
            )
        with marked(plan), private_store(paths, plan.listen, environment) as store:
            await store.wait(partial(remaining_growth, len(paths)), meter.begin)
            secret = _root_secret(paths)
            if plan.is_tight:
                await _set_encoding_age(store.admin, secret, 1)
            async with BulkClient(store.admin, secret) as bulk:
                lost_count = await _send_blobs(repository, bulk, meter, on_omission)
            if lost_count and not request.skips_damaged:
                raise DamagedBackup(
                    "the backup is damaged, so the restore is unfinished: add --skip-damaged to "
                    "keep everything except the objects listed, or try another --backup in new "
                    "directories"
                )
            status = await store.wait(partial(remaining_repair, plan, lost_count), meter.begin)
            if plan.is_tight:
                await _set_encoding_age(store.admin, secret, None)
            for path in paths[1:]:
                restored_settings.record_restrictions(path, manifest.minio_settings)
            meter.begin("stopping the drives")
    return _result(plan, status, lost_count)


def _result(plan: Plan, status: ClusterStatus, lost_count: int) -> RestoredNode:
    assert status.replication is not None
    node = plan.node
    now = status.replication
    age = f"{node.backup_erasure_after_s}s" if node.backup_has_erasure_after else "default"
    settings = {
        "replicas": (node.backup_replicas, now.replicas),
        "erasure": (node.backup_erasure, now.erasure),
        "erasure-after": (age, "default"),
        "repair-after": (f"{node.backup_repair_after_s}s", f"{FULL_REPLICATION.away_s}s"),
    }
    lost = ", ".join(f"`{name} {old}`" for name, (old, new) in settings.items() if old != new)
    message = f"the drives have their defaults instead of {lost}: see `sos cluster set --help`"
    differences = [
        replace(difference, message=message) if difference.aspect == "placement" else difference
        for difference in node.protection_differences
        if difference.aspect != "placement" or lost
    ]
    shared = [
        warning.text
        for warning in status.coded_warnings
        if warning.code == WarningCode.DRIVES_SHARE_DISK
    ]
    return replace(
        node,
        protection_differences=tuple(differences),
        drives=plan.paths,
        listen=plan.listen,
        erasure=now.erasure,
        lost_count=lost_count,
        missing_count=0,
        missing_bytes=0,
        warnings=(*node.warnings, *shared),
    )


def _root_secret(paths: tuple[str, ...]) -> str:
    for pair in filter(None, map(root_keys_file.read_file, paths)):
        return pair.secret_key
    raise SosError(f"{paths[0]} has lost its root-keys: restore again, into new directories")


async def _set_encoding_age(admin: Address, secret: str, age_s: int | None) -> None:
    await asyncio.to_thread(
        perform, admin, secret, SET_ERASURE_AGE, NewErasureAge(erasure_after_s=age_s)
    )


async def _send_blobs(
    repository: Repository, bulk: BulkClient, meter: Meter, on_omission: OnOmission
) -> int:
    """Send every blob that the drives lack. Return how many the backup cannot supply."""
    meter.begin("reading the backup's index")
    async with await BodyIndex.load(repository) as index:
        with closing(BlobRepair(repository, index, bulk, meter)) as repair:
            # A repeated restore may find the space taken by replicas that are not encoded yet.
            result = await repair.run(checks_space=False)
            if repair.still_missing_count:
                raise SosError(
                    "the restore is unfinished, because the drives lost "
                    f"{format_count(repair.still_missing_count, 'blob')}: "
                    "check `dmesg`, and run the same command again"
                )
            async for omission in repair.unreadable_objects():
                on_omission(replace(omission, reason=DAMAGED, is_damaged=True))
    return result.missing_count


def remaining_growth(drive_count: int, status: ClusterStatus) -> str:
    """Describe what must still happen before all drives form one store, or return ""."""
    joined = [row for row in status.members if row.is_listed and row.reachable and row.storage]
    if len(joined) < drive_count or sum(row.voter for row in joined) < voter_count(drive_count):
        copies = _describe_downloads(status)
        return "; ".join([f"joining the drives: {len(joined)} of {drive_count}", *copies])
    has_scheme = status.replication is not None and status.replication.scheme is not None
    if not status.ready or (drive_count >= REPLICAS and not has_scheme):
        return "setting up redundancy"
    return ""


def _describe_downloads(status: ClusterStatus) -> Iterator[str]:
    """Sum up the catalog downloads."""
    downloads = [row.catalog_copy for row in status.members if row.catalog_copy]
    if (
        left_bytes := sum(download.bytes_total - download.bytes_done for download in downloads)
    ) > 0:
        yield f"copying the catalog: {left_bytes / MIB:,.1f} MiB left"
    for error in sorted({download.last_error for download in downloads if download.last_error}):
        yield f"an attempt has failed: {error}"


def remaining_repair(plan: Plan, lost_count: int, status: ClusterStatus) -> str:
    """Describe what must still happen before the restored blobs are redundant, or return "".

    The ``lost_count`` blobs that the backup could not supply will never get replicas.
    """
    if growth := remaining_growth(len(plan.paths), status):
        return growth
    blobs = status.replication
    assert blobs is not None
    lacking = blobs.under_replicated_blobs if blobs.is_placed else status.blobs_at_risk
    if lacking is None:
        return "counting the replicas"
    if lacking > lost_count:
        return f"adding replicas: {format_count(lacking - lost_count, 'blob')} left"
    unencoded_count = blobs.blobs_to_encode or 0
    if plan.is_tight and unencoded_count > lost_count:
        return f"encoding: {format_count(unencoded_count - lost_count, 'blob')} left"
    return ""
