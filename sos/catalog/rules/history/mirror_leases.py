"""The rules that take and delete the snapshots of mirrors on their source. Pure."""

from copy import replace
from typing import Final

from sos.catalog.rules.buckets.bucket import authorized_bucket
from sos.catalog.rules.history.leased_snapshots import (
    expired_snapshots,
    leased,
    leases_of,
    removable,
    snapshot_name,
)
from sos.catalog.rules.history.log_blocks import spans_after
from sos.catalog.rules.history.reads import snapshots_of
from sos.catalog.rules.history.snapshots import add_snapshot, remove_snapshot
from sos.catalog.rules.registry import rule_for
from sos.catalog.rules.view import CatalogView, Decision, PutBucket, PutRow, Write
from sos.catalog.schema.commands import Position
from sos.catalog.schema.mirroring.mirror_leases import (
    LEASES_MAX,
    SNAPSHOT_OWNER,
    EndMirrorLeases,
    MirrorLease,
    MirrorLeases,
    SetMirrorLease,
)
from sos.catalog.schema.model import BucketRecord
from sos.catalog.schema.results import Done, Rejection
from sos.catalog.schema.security.signers import shown_key
from sos.catalog.schema.snapshots.history import BucketSnapshot
from sos.catalog.schema.snapshots.history_tables import MIRROR_LEASES

# When a lease takes a snapshot, it keeps this many earlier ones. One delayed request can then not
# delete the snapshot that the running round reads.
_EARLIER_SNAPSHOTS_KEPT: Final = 2


@rule_for(SetMirrorLease)
def decide_set_lease(view: CatalogView, command: SetMirrorLease, position: Position) -> Decision:
    """Renew or end the caller's lease, and delete the snapshots that it no longer needs.

    The command can affect only the snapshots of that lease.
    """
    bucket = authorized_bucket(view, command)
    if isinstance(bucket, Rejection):
        return Decision(bucket)
    row = leases_of(view, bucket)
    if not row.may_continue(command.mirror, command.base):
        return Decision(Rejection.NO_SUCH_SNAPSHOT)
    lease = row.find(command.mirror, command.holder)
    if not lease.snapshots and not command.takes_snapshot:
        return Decision(Done(existed=False))
    others = _other_leases(view, bucket, row, lease)
    if others is None:
        return Decision(Rejection.SNAPSHOTS_TOO_MANY)
    writes: list[Write] = []
    if command.takes_snapshot:
        added = add_snapshot(view, bucket, _new_snapshot(command, position.number))
        if isinstance(added, Rejection):
            return Decision(added)
        bucket, writes = added
    held = tuple(snapshot.number for snapshot in leased(view, bucket, [lease]))
    renewed = _renewed(lease, held, command, position.number)
    if command.records_progress:
        renewed = replace(renewed, reached_ms=_reached_ms(view, bucket, row, command))
    needed = _still_needed(held, command, renewed.advanced_ms)
    surplus = [
        snapshot for snapshot in removable(view, bucket, [lease]) if snapshot.number not in needed
    ]
    changed = replace(others, leases=(*others.leases, renewed))
    assert len(changed.leases) <= LEASES_MAX
    assert command.lease_s or not needed, "an ended lease keeps no earlier snapshot"
    return Decision(Done(), writes + _store_without(view, bucket, changed, surplus, position))


def _other_leases(
    view: CatalogView, bucket: BucketRecord, row: MirrorLeases, lease: MirrorLease
) -> MirrorLeases | None:
    """Return the bucket's other leases, leaving a free slot for ``lease``.

    At the limit, a lease without snapshots is evicted. Returns None if every lease has snapshots.
    """
    others = [other_lease for other_lease in row.leases if other_lease != lease]
    if len(others) < LEASES_MAX:
        return replace(row, leases=tuple(others))
    ended = next(
        (other_lease for other_lease in others if not leased(view, bucket, [other_lease])), None
    )
    if ended is None:
        return None
    others.remove(ended)
    return replace(row, leases=tuple(others), forgotten=max(row.forgotten, ended.newest))


def _renewed(
    lease: MirrorLease, held: tuple[int, ...], command: SetMirrorLease, number: int
) -> MirrorLease:
    """Return the lease with a new period, and with the snapshot ``number`` if one is taken."""
    renewed = replace(lease, renewed_ms=command.now_ms, lease_s=command.lease_s, snapshots=held)
    if not command.takes_snapshot:
        return renewed
    has_advanced = command.base == lease.newest or not held
    advanced_ms = command.now_ms if has_advanced else lease.advanced_ms
    return replace(renewed, newest=number, snapshots=(*held, number), advanced_ms=advanced_ms)


def _reached_ms(
    view: CatalogView, bucket: BucketRecord, row: MirrorLeases, command: SetMirrorLease
) -> int:
    """Return the last time at which the mirror's base is known to have been the current state."""
    # This includes the leases that the mirror took with earlier access keys.
    own_leases = [lease for lease in row.leases if lease.mirror == command.mirror]
    times_ms = [lease.reached_ms for lease in own_leases]
    for snapshot in leased(view, bucket, own_leases):
        if snapshot.number != command.base:
            continue
        times_ms.append(snapshot.time_ms)
        is_still_current = not any(spans_after(view.scan_rows, bucket.bucket_id, snapshot.number))
        if is_still_current:
            times_ms.append(command.now_ms)
    return max(times_ms, default=0)


def _still_needed(held: tuple[int, ...], command: SetMirrorLease, advanced_ms: int) -> list[int]:
    """Return the earlier snapshots that the mirror may still read: its base, and later ones."""
    assert list(held) == sorted(held)
    if not command.lease_s:
        return []
    base = [number for number in held if number == command.base]
    later = [number for number in held if number > command.base]
    if not command.takes_snapshot:
        return base + later
    # A mirror that applies no snapshot for a whole lease period loses its base. Otherwise it would
    # retain old objects forever.
    is_stuck = advanced_ms + command.lease_s * 1000 <= command.now_ms
    by_priority = later[::-1] if is_stuck else base + later[::-1]
    return by_priority[:_EARLIER_SNAPSHOTS_KEPT]


def _new_snapshot(command: SetMirrorLease, number: int) -> BucketSnapshot:
    return BucketSnapshot(
        bucket=command.bucket,
        name=snapshot_name(number),
        number=number,
        time_ms=command.now_ms,
        created_ms=command.now_ms,
        creator=shown_key(command.access_key),
        owner=SNAPSHOT_OWNER,
    )


@rule_for(EndMirrorLeases)
def decide_end_leases(view: CatalogView, command: EndMirrorLeases, position: Position) -> Decision:
    """Delete the snapshots of expired leases, or of all leases if the command revokes them.

    The result says whether there was anything to do.
    """
    bucket = view.bucket(command.bucket)
    ending = expired_snapshots(view, command.bucket, command.now_ms)
    if bucket is None or not (ending or command.revokes):
        return Decision(Done(existed=False))
    row = leases_of(view, bucket)
    if command.revokes:
        ending = removable(view, bucket, row.leases)
        row = MirrorLeases(revoked=position.number)
    return Decision(Done(), _store_without(view, bucket, row, ending, position))


def _store_without(
    view: CatalogView,
    bucket: BucketRecord,
    row: MirrorLeases,
    snapshots: list[BucketSnapshot],
    position: Position,
) -> list[Write]:
    """Return the writes that delete ``snapshots``, and store the bucket and its leases."""
    writes: list[Write] = []
    for snapshot in snapshots:
        bucket, removal = remove_snapshot(view, bucket, snapshot, position)
        writes += removal
    gone = {snapshot.number for snapshot in snapshots}
    # Each removal above read the view, which still has all snapshots. ``newest`` may therefore name
    # a snapshot that this command also removes.
    if bucket.history is not None and bucket.history.newest in gone:
        existing = snapshots_of(view, bucket.bucket_id)
        left = (snapshot.number for snapshot in existing if snapshot not in snapshots)
        bucket = replace(bucket, history=bucket.history._replace(newest=max(left, default=0)))
    leases = (
        replace(lease, snapshots=tuple(sorted({*lease.snapshots} - gone))) for lease in row.leases
    )
    row = replace(row, leases=tuple(leases))
    return [*writes, PutBucket(bucket), PutRow(MIRROR_LEASES, bucket.bucket_id, row)]
