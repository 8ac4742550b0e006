"""The rule that deletes the history which no snapshot or window needs any more. Pure.

A before-image is needed while its span includes a snapshot or reaches into the window. Deleting a
snapshot queues the range of ``history_log`` up to the next snapshot.

Time marks do not expire during a switch, or while lifecycle is paused for the whole cluster.
DeleteBucket is refused while a bucket has a window, or a snapshot that no mirror owns. DeleteBucket
does not wait for trimming: the table ``histories`` still leads to the rows of a deleted bucket.
"""

from copy import replace
from itertools import islice, takewhile

from sos.base.errors import Corruption
from sos.catalog.rules.history.log_blocks import BlockChanges, spans_after
from sos.catalog.rules.history.reads import bucket_rows, marks_from, owning_bucket, snapshots_of
from sos.catalog.rules.registry import rule_for
from sos.catalog.rules.replicas.blob import References
from sos.catalog.rules.trusted_time import age_start_ms
from sos.catalog.rules.view import (
    CatalogView,
    Decision,
    DeleteRow,
    PutBucket,
    PutRow,
    ReleaseParts,
    RemoveImage,
    Write,
)
from sos.catalog.schema.commands import Position
from sos.catalog.schema.keys import describe
from sos.catalog.schema.model import BucketRecord, History
from sos.catalog.schema.results import Done
from sos.catalog.schema.snapshots.history import (
    TRIM_ROWS_MAX,
    BucketSnapshot,
    HistoryOwner,
    ImageSpan,
    TimeMark,
    TrimHistory,
    TrimRange,
)
from sos.catalog.schema.snapshots.history_tables import (
    HISTORIES,
    IMAGES,
    SNAPSHOT_ORDER,
    SNAPSHOTS,
    TIME_MARKS,
    TRIM_RANGES,
    key_digest,
    packed,
)
from sos.catalog.schema.tables import LIFECYCLE_PAUSES, WHOLE_CLUSTER


def queue_trim(view: CatalogView, bucket_id: int, start: int, end: int) -> Write:
    """Return the write that queues the before-images in ``(start, end]`` for trimming."""
    if (queued := view.get(TRIM_RANGES, (bucket_id, start))) is not None:
        end = max(end, queued.end)
    return PutRow(TRIM_RANGES, (bucket_id, start), TrimRange(start, end))


def snapshot_removal(
    view: CatalogView, bucket_id: int, snapshot: BucketSnapshot, end: int
) -> list[Write]:
    """Return the writes that delete a snapshot's rows, and queue its before-images to ``end``."""
    return [
        DeleteRow(SNAPSHOTS, snapshot.alias),
        DeleteRow(SNAPSHOT_ORDER, (bucket_id, snapshot.number, snapshot.name)),
        queue_trim(view, bucket_id, snapshot.number, end),
    ]


def needs_trim(view: CatalogView, owner: HistoryOwner, now_ms: int) -> bool:
    """Return whether ``TrimHistory`` would change anything."""
    bucket = owning_bucket(view, owner)
    return (
        bucket is None
        or not bucket.keeps_history
        or view.has_rows(TRIM_RANGES.prefix + packed(owner.bucket_id))
        or bool(expired_marks(view, owner.bucket_id, bucket, now_ms, limit=1))
    )


@rule_for(TrimHistory)
def decide_trim_history(view: CatalogView, command: TrimHistory, position: Position) -> Decision:
    """Trim a queued range, or else expire time marks, or else end an unused history.

    The result says whether there was anything to do.
    """
    bucket_id = command.bucket_id
    owner = view.get(HISTORIES, bucket_id)
    if owner is None or not needs_trim(view, owner, command.now_ms):
        return Decision(Done(existed=False))
    bucket = owning_bucket(view, owner)
    before = History() if bucket is None or bucket.history is None else bucket.history
    after: History | None
    if queued := next(bucket_rows(view, TRIM_RANGES, bucket_id), None):
        after, writes = _trim_range(view, bucket_id, before, queued)
    elif marks := expired_marks(view, bucket_id, bucket, command.now_ms, limit=TRIM_ROWS_MAX):
        after, writes = _expire(view, bucket_id, before, marks, position)
    else:
        after = None
        writes = [DeleteRow(HISTORIES, bucket_id)]
    if bucket is not None:
        writes.append(PutBucket(replace(bucket, history=after)))
    return Decision(Done(), writes)


def _trim_range(
    view: CatalogView, bucket_id: int, history: History, queued: TrimRange
) -> tuple[History, list[Write]]:
    """Delete the next batch of a queued range, except the before-images that are still needed."""
    # Stop at the start of the window. Later before-images are queued again when they leave it.
    end = queued.end if history.window is None else min(queued.end, history.window.floor)
    spans = spans_after(view.scan_rows, bucket_id, queued.start, queued.cursor)
    batch = list(takewhile(lambda row: row[1].until <= end, islice(spans, TRIM_ROWS_MAX)))
    blocks = BlockChanges(view, bucket_id)
    references = References(view)
    writes: list[Write] = []
    image_count = history.image_count
    retained_bytes = history.retained_bytes
    for cursor, span in batch:
        queued = replace(queued, cursor=cursor)
        if _is_in_snapshot(view, bucket_id, span):
            continue
        image = (bucket_id, key_digest(span.key.encode()), span.until)
        record = view.get(IMAGES, image)
        if record is None:
            raise Corruption(f"{describe(IMAGES.row_key(image))}: missing")
        writes.append(RemoveImage(bucket_id, span))
        blocks.remove(span.until)
        image_count = image_count - 1
        retained_bytes = retained_bytes - record.size_bytes
        if record.manifest is None:
            references.release(record.blob)
        elif references.release_manifest(record.manifest):
            writes.append(ReleaseParts(record.manifest))
    key = (bucket_id, queued.start)
    is_finished = len(batch) < TRIM_ROWS_MAX
    writes.append(DeleteRow(TRIM_RANGES, key) if is_finished else PutRow(TRIM_RANGES, key, queued))
    history = history._replace(image_count=image_count, retained_bytes=retained_bytes)
    return history, [*references.writes(), *writes, *blocks.writes()]


def _is_in_snapshot(view: CatalogView, bucket_id: int, span: ImageSpan) -> bool:
    snapshot = next(snapshots_of(view, bucket_id, span.since), None)
    return snapshot is not None and snapshot.number < span.until


def expired_marks(
    view: CatalogView, bucket_id: int, bucket: BucketRecord | None, now_ms: int, *, limit: int
) -> list[TimeMark]:
    """Return the oldest marks that precede the window, or that belong to a discarded one."""
    marks = islice(bucket_rows(view, TIME_MARKS, bucket_id), limit)
    if bucket is None or (window := bucket.window) is None:
        return list(marks)
    # A running switch still writes marks for its own number, so the window's floor must not pass
    # that number. A cluster that was restored from an old backup starts with a cluster-wide pause.
    # Without this check, it would lose its whole window at once.
    if bucket.switch is not None or view.get(LIFECYCLE_PAUSES, WHOLE_CLUSTER) is not None:
        return []
    start = (window.opened, now_ms // 1000 - window.keep_s)

    def has_expired(mark: TimeMark) -> bool:
        last_ms = age_start_ms(view, mark.time_s * 1000 + 999)
        return (mark.opened, last_ms // 1000) < start

    return list(takewhile(has_expired, marks))


def _expire(
    view: CatalogView, bucket_id: int, history: History, marks: list[TimeMark], position: Position
) -> tuple[History, list[Write]]:
    """Delete ``marks``, and move the start of the window past them."""
    writes: list[Write] = [
        DeleteRow(TIME_MARKS, (bucket_id, mark.opened, mark.time_s)) for mark in marks
    ]
    window = history.window
    if window is None or window.opened != marks[-1].opened:
        return history, writes
    since_s = marks[-1].time_s + 1
    kept = marks_from(view, bucket_id, window, since_s)
    floor = next((mark.number for mark in kept), position.number)
    writes.append(queue_trim(view, bucket_id, window.floor, floor))
    return history._replace(window=window._replace(floor=floor, since_ms=since_s * 1000)), writes
