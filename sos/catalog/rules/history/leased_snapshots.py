"""Finds the snapshots that mirrors hold of their source bucket. Pure."""

from collections.abc import Iterable

from sos.catalog.rules.task_state import pinned_snapshots
from sos.catalog.rules.trusted_time import age_start_ms
from sos.catalog.rules.view import CatalogView, Rows
from sos.catalog.schema.mirroring.mirror_leases import SNAPSHOT_OWNER, MirrorLease, MirrorLeases
from sos.catalog.schema.model import BucketRecord
from sos.catalog.schema.snapshots.history import BucketSnapshot
from sos.catalog.schema.snapshots.history_tables import MIRROR_LEASES, SNAPSHOT_ORDER


def snapshot_name(number: int) -> str:
    return f"mirror-{number}"


def leases_of(view: Rows, bucket: BucketRecord) -> MirrorLeases:
    return view.get(MIRROR_LEASES, bucket.bucket_id) or MirrorLeases()


def leased(view: Rows, bucket: BucketRecord, leases: Iterable[MirrorLease]) -> list[BucketSnapshot]:
    """Return the snapshots of ``leases``, except those that a user has deleted."""
    numbers = (number for lease in leases for number in lease.snapshots)
    found = (view.get(SNAPSHOT_ORDER, (bucket.bucket_id, n, snapshot_name(n))) for n in numbers)
    return [
        snapshot for snapshot in found if snapshot is not None and snapshot.owner == SNAPSHOT_OWNER
    ]


def is_confirmed(view: CatalogView, bucket: BucketRecord, lease: MirrorLease) -> bool:
    """Return whether the mirror is known to have applied every snapshot that it holds."""
    held = leased(view, bucket, [lease])
    return len(held) == 1 and held[0].time_ms <= lease.reached_ms


def removable(
    view: Rows, bucket: BucketRecord, leases: Iterable[MirrorLease]
) -> list[BucketSnapshot]:
    """Return the snapshots of ``leases`` that no rollback or fork is reading."""
    found = leased(view, bucket, leases)
    return [snapshot for snapshot in found if snapshot.name not in pinned_snapshots(view, bucket)]


def expired_snapshots(view: CatalogView, name: str, now_ms: int) -> list[BucketSnapshot]:
    """Return the snapshots that ``EndMirrorLeases`` would delete from the bucket ``name``."""
    if (bucket := view.bucket(name)) is None:
        return []
    leases = leases_of(view, bucket).leases
    expired = (
        lease
        for lease in leases
        if age_start_ms(view, lease.renewed_ms) + lease.lease_s * 1000 <= now_ms
    )
    return removable(view, bucket, expired)


def has_own_history(view: Rows, bucket: BucketRecord) -> bool:
    """Return whether history prevents the bucket's deletion. The snapshots of mirrors do not."""
    count = 0 if bucket.history is None else bucket.history.snapshot_count
    leases = leases_of(view, bucket).leases
    return bucket.window is not None or count > len(removable(view, bucket, leases))
