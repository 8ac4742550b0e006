"""The rules that take and delete the snapshots of mirrors on their source. Pure."""

from __future__ import annotations

from dataclasses import replace
from typing import Final

from sos.catalog.rules.bucket import authorized_bucket
from sos.catalog.rules.history.leased_snapshots import (
    expired_snapshots,
    leased,
    leases_of,
    removable,
    snapshot_name,
)
from sos.catalog.rules.history.reads import snapshots_of, spans_after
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

# A new snapshot leaves this many others, so that one late request cannot end the running round.
_KEPT: Final = 2


@rule_for(SetMirrorLease)
def decide_set_lease(view: CatalogView, command: SetMirrorLease, position: Position) -> Decision:
    """Change the caller's own lease. No other snapshot can be named."""
    bucket = authorized_bucket(view, command)
    if isinstance(bucket, Rejection):
        return Decision(bucket)
    row = leases_of(view, bucket)
    if not row.may_continue(command.mirror, command.base):
        return Decision(Rejection.NO_SUCH_SNAPSHOT)
    lease = row.find(command.mirror, command.holder)
    if not lease.snapshots and not command.takes_snapshot:
        return Decision(Done(existed=False))
    others = _make_room(view, bucket, row, lease)
    if others is None:
        return Decision(Rejection.SNAPSHOTS_TOO_MANY)
    writes: list[Write] = []
    if command.takes_snapshot:
        added = add_snapshot(view, bucket, _new_snapshot(command, position.number))
        if isinstance(added, Rejection):
            return Decision(added)
        bucket, writes = added
    held = tuple(one.number for one in leased(view, bucket, [lease]))
    renewed = _renewed(lease, held, command, position.number)
    if command.records_progress:
        renewed = replace(renewed, reached_ms=_reached_ms(view, bucket, row, command))
    needed = _still_needed(held, command, renewed.advanced_ms)
    surplus = [one for one in removable(view, bucket, [lease]) if one.number not in needed]
    changed = others._replace(leases=(*others.leases, renewed))
    assert len(changed.leases) <= LEASES_MAX
    assert command.lease_s or not needed, "an ended lease keeps no earlier snapshot"
    return Decision(Done(), writes + _store_without(view, bucket, changed, surplus, position))


def _make_room(
    view: CatalogView, bucket: BucketRecord, row: MirrorLeases, lease: MirrorLease
) -> MirrorLeases | None:
    """Return the other leases, with room for ``lease``, or None if too many hold snapshots."""
    others = [one for one in row.leases if one != lease]
    if len(others) < LEASES_MAX:
        return row._replace(leases=tuple(others))
    ended = next((one for one in others if not leased(view, bucket, [one])), None)
    if ended is None:
        return None
    others.remove(ended)
    return row._replace(leases=tuple(others), forgotten=max(row.forgotten, ended.newest))


def _renewed(
    lease: MirrorLease, held: tuple[int, ...], command: SetMirrorLease, number: int
) -> MirrorLease:
    """Return the lease with its new term, and with the snapshot ``number`` if one is taken."""
    renewed = replace(lease, renewed_ms=command.now_ms, lease_s=command.lease_s, snapshots=held)
    if not command.takes_snapshot:
        return renewed
    has_advanced = command.base == lease.newest or not held
    advanced_ms = command.now_ms if has_advanced else lease.advanced_ms
    return replace(renewed, newest=number, snapshots=(*held, number), advanced_ms=advanced_ms)


def _reached_ms(
    view: CatalogView, bucket: BucketRecord, row: MirrorLeases, command: SetMirrorLease
) -> int:
    """Return the last known time at which the base, which the mirror has applied, was current."""
    own = [one for one in row.leases if one.mirror == command.mirror]  # Also of earlier keys.
    times_ms = [one.reached_ms for one in own]
    for base in (one for one in leased(view, bucket, own) if one.number == command.base):
        times_ms.append(base.time_ms)
        if not any(spans_after(view, bucket.bucket_id, base.number)):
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
    # A mirror that applies no snapshot for a whole term must not retain old objects forever.
    is_stuck = advanced_ms + command.lease_s * 1000 <= command.now_ms
    by_priority = later[::-1] if is_stuck else base + later[::-1]
    return by_priority[:_KEPT]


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
    """The result says whether there was anything to do."""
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
    gone = {one.number for one in snapshots}
    if bucket.history is not None and bucket.history.newest in gone:  # No removal saw the others.
        left = (one.number for one in snapshots_of(view, bucket.bucket_id) if one not in snapshots)
        bucket = replace(bucket, history=bucket.history._replace(newest=max(left, default=0)))
    leases = (replace(one, snapshots=tuple(sorted({*one.snapshots} - gone))) for one in row.leases)
    row = row._replace(leases=tuple(leases))
    return [*writes, PutBucket(bucket), PutRow(MIRROR_LEASES, bucket.bucket_id, row)]
