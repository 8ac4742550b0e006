"""Finds the state that a key had before a change, for the operation ``undo``. Pure.

A *change id* is ``Position.number`` without the ordinal, so it names one log entry. A change can be
undone only while it is the last change of the key. Clocks and ETags play no part in that decision.

- The history window has a before-image of every change, so it knows both the last change and what
  that change replaced.
- Without the window, the version below the current one is the candidate. It may be an older one, if
  the replaced version was deleted since. The caller therefore says what it has replaced.
- If one log entry changed the key twice, the id is ambiguous, and the key counts as changed.
"""

from msgspec import Struct

from sos.catalog.rules.history.reads import is_in_window
from sos.catalog.rules.objects.conditions import key_allows
from sos.catalog.rules.view import CatalogView
from sos.catalog.schema.commands import Position
from sos.catalog.schema.model import BucketRecord, ObjectRecord, Stored, Versioning
from sos.catalog.schema.results import Rejection, Transacted
from sos.catalog.schema.snapshots.history_tables import IMAGE_LOG, key_digest
from sos.catalog.schema.transaction import UndoKey


class EarlierState(Struct, frozen=True):
    """What a key held before a change. ``record`` is None if the key had no object."""

    record: ObjectRecord | None
    # The state of the window that holds ``record``. None if it is the newest noncurrent version.
    window_number: int | None = None


def change_id(result: Stored | Transacted, epoch: int) -> int:
    """Return the id of the change that had this result."""
    position = Position(index=result.commit_index, ordinal=0, epoch=epoch, skipped=result.skipped)
    return _change_of(result.version or position.number)


def find_earlier(
    view: CatalogView, bucket: BucketRecord, undo: UndoKey
) -> EarlierState | Rejection:
    """Return the state to which ``undo`` returns its key, or why the change cannot be undone."""
    current = view.object(bucket.bucket_id, undo.key)
    image_number = view.key_history(bucket.bucket_id, undo.key).newest
    last_change = _change_of(max(image_number, 0 if current is None else current.number))
    if last_change > undo.change:
        return Rejection.KEY_CHANGED_SINCE
    if last_change < undo.change:
        return Rejection.EARLIER_STATE_GONE
    below = next(view.older_versions(bucket.bucket_id, undo.key), None)
    if _change_of(image_number) == undo.change and is_in_window(bucket, image_number - 1):
        return _from_window(view, bucket, undo, image_number, below)
    # A null version has replaced another one for good, or has been replaced by a later write.
    if current is None or current.is_null or _change_of(current.number) != undo.change:
        return Rejection.EARLIER_STATE_GONE
    if below is not None and _change_of(below.number) == undo.change:
        return Rejection.KEY_CHANGED_SINCE
    if not key_allows(undo.replaced, below):
        return Rejection.EARLIER_STATE_GONE
    return EarlierState(None if below is None or below.is_marker else below)


def is_below_marker(earlier: EarlierState, current: ObjectRecord | None) -> bool:
    """Return whether removing the delete marker ``current`` makes ``earlier`` current again."""
    is_version = earlier.record is not None and earlier.window_number is None
    return is_version and current is not None and current.is_marker


def _from_window(
    view: CatalogView, bucket: BucketRecord, undo: UndoKey, number: int, below: ObjectRecord | None
) -> EarlierState | Rejection:
    """Read the before-image ``number``. Prefer the version ``below`` if it is the same object."""
    assert bucket.window is not None
    span = view.get(IMAGE_LOG, (bucket.bucket_id, key_digest(undo.key.encode()), number))
    if span is None or _change_of(max(span.since, bucket.window.opened)) == undo.change:
        return Rejection.KEY_CHANGED_SINCE
    record = view.object_at(bucket.bucket_id, undo.key, number - 1)
    if record is None:
        return EarlierState(None)
    if bucket.versioning is not Versioning.NEVER and below and below.order == record.order:
        return EarlierState(below)
    return EarlierState(record, number - 1)


def _change_of(number: int) -> int:
    return number >> 16
