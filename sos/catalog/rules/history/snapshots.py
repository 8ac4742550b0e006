"""The rules that create and delete snapshots, and set a bucket's history window. Pure."""

from copy import replace

from sos.catalog.rules.buckets.bucket import authorized_bucket
from sos.catalog.rules.history.reads import find_snapshot, snapshots_of, state_at
from sos.catalog.rules.history.trimming import queue_trim, snapshot_removal
from sos.catalog.rules.history.website_pin import snapshots_in_use
from sos.catalog.rules.history.wrong_marks import is_state_unknown
from sos.catalog.rules.registry import rule_for
from sos.catalog.rules.view import CatalogView, Decision, PutBucket, PutRow, Write
from sos.catalog.schema.commands import Position
from sos.catalog.schema.mirroring.mirror_tables import MIRRORS
from sos.catalog.schema.mirroring.mirrors import ROUND_OWNER
from sos.catalog.schema.model import BucketRecord, History, Window
from sos.catalog.schema.results import Done, Rejection
from sos.catalog.schema.security.signers import shown_key
from sos.catalog.schema.snapshots.history import (
    SNAPSHOTS_MAX,
    BucketSnapshot,
    CreateSnapshot,
    DeleteSnapshot,
    HistoryOwner,
    SetHistoryWindow,
)
from sos.catalog.schema.snapshots.history_tables import HISTORIES, SNAPSHOT_ORDER, SNAPSHOTS, packed
from sos.catalog.schema.tables import TRUSTED_TIME


@rule_for(CreateSnapshot)
def decide_create_snapshot(
    view: CatalogView, command: CreateSnapshot, position: Position
) -> Decision:
    """Create a snapshot of the current state, or of a state in the window."""
    bucket = authorized_bucket(view, command)
    if isinstance(bucket, Rejection):
        return Decision(bucket)
    number = position.number
    time_ms = command.now_ms
    if command.at_ms is not None:
        past = state_at(view, bucket, command.at_ms, command.now_ms)
        if past is None:
            return Decision(Rejection.TIME_OUTSIDE_WINDOW)
        time = view.get(TRUSTED_TIME, None)
        if is_state_unknown(view, time, bucket, command.at_ms, command.now_ms):
            return Decision(Rejection.CLOCK_WAS_WRONG)
        past_number, time_ms = past
        number = min(past_number, number)
    snapshot = BucketSnapshot(
        bucket=bucket.name,
        name=command.name,
        number=number,
        time_ms=time_ms,
        created_ms=command.now_ms,
        creator=shown_key(command.access_key),
    )
    added = add_snapshot(view, bucket, snapshot)
    if isinstance(added, Rejection):
        return Decision(added)
    bucket, writes = added
    return Decision(Done(existed=False), [*writes, PutBucket(bucket)])


def add_snapshot(
    view: CatalogView, bucket: BucketRecord, snapshot: BucketSnapshot
) -> tuple[BucketRecord, list[Write]] | Rejection:
    """Return the bucket's new row, which the caller stores, and the other writes.

    The same command must not change an object of the bucket.
    """
    history, writes = begin_history(bucket)
    if bucket.switch is not None:
        return Rejection.BUCKET_SWITCHING
    mirror = view.get(MIRRORS, bucket.name) if bucket.is_mirror else None
    if mirror is not None and mirror.base is None and snapshot.owner != ROUND_OWNER:
        return Rejection.MIRROR_INCOMPLETE
    if view.get(SNAPSHOTS, snapshot.alias) is not None:
        return Rejection.SNAPSHOT_EXISTS
    if history.snapshot_count >= SNAPSHOTS_MAX:
        return Rejection.SNAPSHOTS_TOO_MANY
    writes += [
        PutRow(SNAPSHOTS, snapshot.alias, snapshot),
        PutRow(SNAPSHOT_ORDER, (bucket.bucket_id, snapshot.number, snapshot.name), snapshot),
    ]
    history = history._replace(
        snapshot_count=history.snapshot_count + 1, newest=max(history.newest, snapshot.number)
    )
    return replace(bucket, history=history), writes


@rule_for(DeleteSnapshot)
def decide_delete_snapshot(
    view: CatalogView, command: DeleteSnapshot, position: Position
) -> Decision:
    """Delete a snapshot, unless a website or a running task uses it.

    The data that only this snapshot holds is released later, by ``TrimHistory``.
    """
    bucket = authorized_bucket(view, command)
    if isinstance(bucket, Rejection):
        return Decision(bucket)
    snapshot = find_snapshot(view, bucket, command.name)
    if snapshot is None:
        return Decision(Rejection.NO_SUCH_SNAPSHOT)
    if snapshot.name in snapshots_in_use(view, bucket):
        return Decision(Rejection.SNAPSHOT_IN_USE)
    bucket, writes = remove_snapshot(view, bucket, snapshot, position)
    return Decision(Done(), [*writes, PutBucket(bucket)])


def remove_snapshot(
    view: CatalogView, bucket: BucketRecord, snapshot: BucketSnapshot, position: Position
) -> tuple[BucketRecord, list[Write]]:
    """Return the bucket's new row, which the caller stores, and the other writes.

    The new value of ``history.newest`` comes from the view, which lacks this command's other
    writes. A command that removes the newest snapshot and also another one must correct that value.
    """
    history = bucket.history
    bucket_id = bucket.bucket_id
    assert history is not None, "a bucket with a snapshot has no history"
    place = (bucket_id, snapshot.number, snapshot.name)
    following = next(snapshots_of(view, *place), None)
    newest = history.newest
    if following is None and newest == snapshot.number:
        row = view.row_before(
            SNAPSHOT_ORDER.prefix + packed(bucket_id), SNAPSHOT_ORDER.row_key(place)
        )
        newest = 0 if row is None else SNAPSHOT_ORDER.decode(*row).number
    # Trimming can stop at the following snapshot. If this snapshot shows a before-image that was
    # written after that one, the following snapshot shows it too.
    end = position.number if following is None else following.number
    writes = snapshot_removal(view, bucket_id, snapshot, end)
    history = history._replace(snapshot_count=history.snapshot_count - 1, newest=newest)
    return replace(bucket, history=history), writes


@rule_for(SetHistoryWindow)
def decide_set_history_window(
    view: CatalogView, command: SetHistoryWindow, position: Position
) -> Decision:
    """Open, resize or discard the window. The result says whether the bucket had one."""
    bucket = authorized_bucket(view, command)
    if isinstance(bucket, Rejection):
        return Decision(bucket)
    if bucket.switch is not None:
        return Decision(Rejection.BUCKET_SWITCHING)
    history, writes = begin_history(bucket)
    window = history.window
    number = position.number
    if window is None:
        if not command.keep_s:
            return Decision(Done(existed=False))
        window = Window(command.keep_s, opened=number, floor=number, since_ms=command.now_ms)
    elif command.keep_s:
        window = window._replace(keep_s=command.keep_s)
    else:
        writes.append(queue_trim(view, bucket.bucket_id, window.floor, number))
        window = None
    writes.append(PutBucket(replace(bucket, history=history._replace(window=window))))
    return Decision(Done(existed=history.window is not None), writes)


def begin_history(bucket: BucketRecord) -> tuple[History, list[Write]]:
    """Return the bucket's history, and the writes that create it if it is new."""
    if bucket.history is not None:
        return bucket.history, []
    owner = HistoryOwner(bucket.bucket_id, bucket.name)
    return History(), [PutRow(HISTORIES, bucket.bucket_id, owner)]
