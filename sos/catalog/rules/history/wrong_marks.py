"""Prevents time marks from a wrong clock from selecting the wrong state of a bucket. Pure.

A mark is written with the date of a change. Two things can be wrong with the marks:

- The trusted time knows periods in which those dates were too early or too late. A time is refused
  if the error could put a change on the other side of it.
- A fast clock leaves marks in the future, and no further mark is written until they have passed.
  ``RepairMarks`` replaces them with one mark of the present, which says since when the times of the
  bucket's changes are unknown.
"""

from copy import replace
from itertools import islice

from sos.catalog.rules.history.reads import marks_from, owning_bucket
from sos.catalog.rules.registry import rule_for
from sos.catalog.rules.trusted_time import doubtful_periods
from sos.catalog.rules.view import CatalogView, Decision, DeleteRow, PutBucket, PutRow, Rows, Write
from sos.catalog.schema.commands import Position
from sos.catalog.schema.model import BucketRecord, Window
from sos.catalog.schema.results import Done
from sos.catalog.schema.snapshots.history import TRIM_ROWS_MAX, RepairMarks, TimeMark
from sos.catalog.schema.snapshots.history_tables import HISTORIES, TIME_MARKS
from sos.catalog.schema.tables import TRUSTED_TIME
from sos.catalog.schema.trusted_time import TOLERANCE_MS, TrustedTime, WrongDates


def is_state_unknown(
    view: Rows, time: TrustedTime | None, bucket: BucketRecord, at_ms: int, now_ms: int
) -> bool:
    """Return whether the marks may select a state that the bucket did not have at ``at_ms``."""
    window = bucket.window
    if time is None or window is None:
        return False
    at_s = at_ms // 1000
    if (mark := next(marks_from(view, bucket.bucket_id, window, at_s), None)) is not None:
        if mark.time_s * 1000 > _future_ms(time, now_ms):
            return True  # The repair has not reached this bucket yet.
        if mark.unknown_since_s is not None and at_s > mark.unknown_since_s:
            return True
    for period in doubtful_periods(time):
        if period.start_ms < at_ms <= period.end_ms:
            first_s = max(at_ms - period.early_ms, period.start_ms) // 1000
            end_s = (at_ms + period.late_ms) // 1000 + (period.late_ms > 0)
            mark = next(marks_from(view, bucket.bucket_id, window, first_s), None)
            has_change = mark is not None and mark.time_s < end_s
            if has_change or first_s <= window.since_ms // 1000 < end_s:
                return True
    return False


def has_future_marks(time: TrustedTime, window: Window, now_ms: int) -> bool:
    """Return whether ``RepairMarks`` would change the window.

    While the clock is behind, marks after the trusted time may be right, so they stay.
    """
    newest_ms = max((window.unmarked_s - 1) * 1000, window.since_ms)
    return time.offset_ms >= 0 and newest_ms > _future_ms(time, now_ms)


def _future_ms(time: TrustedTime, now_ms: int) -> int:
    """Return the time after which a mark is wrong. Usually that allows for skew between nodes."""
    return now_ms + (1000 if _just_corrected(time, now_ms) else TOLERANCE_MS)


def _just_corrected(time: TrustedTime, now_ms: int) -> WrongDates | None:
    """Return the period of a fast clock that has ended within the tolerance."""
    for period in reversed(time.wrong_dates):
        if period.late_ms and abs(now_ms - period.end_ms) <= TOLERANCE_MS:
            return period
    return None


@rule_for(RepairMarks)
def decide_repair_marks(view: CatalogView, command: RepairMarks, position: Position) -> Decision:
    """Merge a batch of future marks into one of the present. The result says if there were any."""
    time = view.get(TRUSTED_TIME, None)
    owner = view.get(HISTORIES, command.bucket_id)
    bucket = None if owner is None else owning_bucket(view, owner)
    if time is None or bucket is None or bucket.history is None or bucket.window is None:
        return Decision(Done(existed=False))
    window = bucket.window
    bucket_id = bucket.bucket_id
    now_s = command.now_ms // 1000
    if not has_future_marks(time, window, command.now_ms):
        return Decision(Done(existed=False))
    period = _just_corrected(time, command.now_ms)
    first_s = now_s if period is None else min(now_s, period.end_ms // 1000)
    marks = list(islice(marks_from(view, bucket_id, window, first_s), TRIM_ROWS_MAX))
    writes: list[Write] = [
        DeleteRow(TIME_MARKS, (bucket_id, window.opened, mark.time_s))
        for mark in marks
        if mark.time_s != now_s
    ]
    if marks:
        known_s = _known_until_s(period, window, marks[0])
        merged = replace(marks[0], time_s=now_s, unknown_since_s=known_s)
        writes.append(PutRow(TIME_MARKS, (bucket_id, window.opened, now_s), merged))
    if len(marks) < TRIM_ROWS_MAX:
        # No time before the opening may lead to a state, and the opening was before now.
        since_ms = min(window.since_ms, command.now_ms)
        window = window._replace(since_ms=since_ms, unmarked_s=now_s + bool(marks))
        writes.append(PutBucket(replace(bucket, history=bucket.history._replace(window=window))))
    return Decision(Done(), writes)


def _known_until_s(period: WrongDates | None, window: Window, first: TimeMark) -> int:
    """Return the last second that certainly precedes the change which wrote the mark ``first``."""
    if first.unknown_since_s is not None:
        return first.unknown_since_s
    if (
        period is None
        or (window.unmarked_s - 1) * 1000 > period.end_ms + period.late_ms + TOLERANCE_MS
    ):
        return 0  # The marks are from a clock that the trusted time has not seen.
    return period.start_ms // 1000
