"""The drives that a restore fills: their checks, and the markers that keep them from starting."""

import os
import shlex
from collections import Counter
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from pathlib import Path

import msgspec
from msgspec import Struct

from sos.base.errors import StartRefused
from sos.base.failpoints import hit
from sos.base.text.units import format_bytes
from sos.catalog.schema import keys, records
from sos.catalog.schema.replicas.erasure import ENCODED_BYTES_MIN
from sos.cluster.bootstrap.identity import RESTORING_NAME
from sos.host.filesystem import files
from sos.host.storage.atomic_file import write_file
from sos.host.storage.disk import OwnerPreservingDisk
from sos.host.storage.volumes import volume_of
from sos.node.drives.files import read_record
from sos.node.drives.settings import absolute_paths
from sos.node.startup.launcher import prepare_directory
from sos.status.capacity import fitting_bytes
from sos.status.drive_plan import REPLICAS, default_scheme
from sos.tools.movers.backup.manifest import Manifest
from sos.tools.movers.backup.repository import Repository
from sos.tools.movers.backup.runs import read_rows
from sos.tools.movers.restore.node import RestoredNode
from sos.tools.movers.restore.staging import (
    BODY_OVERHEAD_BYTES,
    ROW_BYTES,
    TooLittleSpace,
    decoding_rows,
)
from sos.tools.movers.restore.target import Target


class Plan(Struct, frozen=True, kw_only=True):
    """The content of every drive's marker, once the first drive has the catalog."""

    backup_id: str
    paths: tuple[str, ...]
    listen: str
    is_tight: bool  # The blobs must be encoded as they arrive.
    node: RestoredNode


def read_plan(path: str) -> Plan | None:
    try:
        return msgspec.json.decode(Path(path, RESTORING_NAME).read_bytes(), type=Plan)
    except OSError, msgspec.DecodeError:
        return None


def check_paths(paths: tuple[str, ...], backup_id: str) -> Plan | None:
    """Return the plan to continue, or None if all paths are unused. Raises: StartRefused."""
    absolute_paths([os.path.realpath(path) for path in paths])  # Links can make two overlap.
    plan = next(filter(None, map(read_plan, paths)), None)
    if plan and (plan.backup_id, plan.paths, plan) != (backup_id, paths, read_plan(paths[0])):
        raise StartRefused(
            f"a restore of backup {plan.backup_id} onto {shlex.join(plan.paths)} is unfinished: "
            "continue with that backup and those drives, or start again in new directories"
        )
    own_store = _store_id(paths[0]) if plan else None
    for path in paths:
        is_own = read_plan(path) == plan or (own_store and _store_id(path) == own_store)
        if not (plan and is_own):
            Target(path, backup_id, may_resume=path == paths[0])  # Refuses a directory in use.
    existing = [path for path in paths if os.path.exists(path)]
    if not existing:
        return plan
    # If only some paths exist, the others are probably drives that are not mounted.
    for path in paths:
        if path not in existing:
            raise StartRefused(f"{path} does not exist, unlike {existing[0]}: mount or create it")
        prepare_directory(path)
        if files.is_root() and os.stat(path).st_uid != os.stat(paths[0]).st_uid:
            raise StartRefused(f"{path} and {paths[0]} must both belong to the user of SOS")
    return plan


def _store_id(path: str) -> str | None:
    record = read_record(path) if os.path.isdir(path) else None
    return None if record is None else record.layout.store_id


async def check_space(repository: Repository, manifest: Manifest, paths: Sequence[str]) -> bool:
    """Return whether the blobs must be encoded as they arrive. Raises: TooLittleSpace."""
    blob_bytes = encodable_bytes = largest_bytes = 0
    async for row in read_rows(repository, manifest, keys.BLOB, keys.behind(keys.BLOB)):
        with decoding_rows():
            blob = records.decode_blob(*row)
        blob_bytes += blob.size_bytes + BODY_OVERHEAD_BYTES
        if len(paths) >= REPLICAS and blob.size_bytes >= ENCODED_BYTES_MIN and not blob.is_exempt:
            encodable_bytes += blob.size_bytes
            largest_bytes = max(largest_bytes, blob.size_bytes)
    body_bytes = manifest.body_bytes + manifest.body_count * BODY_OVERHEAD_BYTES
    catalog_bytes = manifest.row_count * ROW_BYTES + max(body_bytes - blob_bytes, 0)
    pools = {path: volume_of(path).pool for path in paths}
    sharers = Counter(pools.values())
    spare_bytes = [
        [Target(path, manifest.backup_id).check_space(catalog_bytes, sharers=sharers[pool])]
        for path, pool in pools.items()
    ]
    scheme = default_scheme(len(paths))
    capacity_as_replicas = max(fitting_bytes(spare_bytes, REPLICAS), 1)
    capacity_as_fragments = max(scheme.data * fitting_bytes(spare_bytes, scheme.total), 1)
    # A blob keeps its replicas until its fragments are stored, so the largest blob counts twice.
    replicated_bytes = blob_bytes - encodable_bytes + largest_bytes
    needed_share = replicated_bytes / capacity_as_replicas + encodable_bytes / capacity_as_fragments
    if needed_share > 1:
        raise TooLittleSpace(
            f"these drives have room for about {format_bytes(int(blob_bytes / needed_share))} of "
            f"this backup's {format_bytes(blob_bytes)} with redundancy, and were left unchanged: "
            "check that all are mounted, or give more or larger drives"
        )
    return bool(encodable_bytes) and blob_bytes > capacity_as_replicas / 2


@contextmanager
def claimed(paths: Sequence[str]) -> Iterator[None]:
    """Create the directories, and lock them against another restore. Raises: StartRefused."""
    with ExitStack() as stack:
        for path in paths:
            prepare_directory(path)
            descriptor = files.open_for_lock(path)
            stack.callback(os.close, descriptor)
            try:
                files.lock(descriptor)
            except BlockingIOError:
                raise StartRefused(f"another restore is filling {path}: wait for it") from None
        yield


@contextmanager
def marked(plan: Plan) -> Iterator[None]:
    """Keep a marker on every drive until the block succeeds.

    The first drive is marked first and unmarked last. After any interruption, ``check_paths``
    therefore finds the plan on that drive.
    """
    disk = OwnerPreservingDisk()
    for path in plan.paths:
        write_file(disk, path, RESTORING_NAME, msgspec.json.encode(plan))
    yield
    for path in reversed(plan.paths):
        disk.unlink(os.path.join(path, RESTORING_NAME))
        disk.fsync_directory(path)
        hit("restore.drive.released")
