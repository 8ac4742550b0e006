"""Reads a bucket's snapshots, and the differences between its states. Pure.

Each row of ``history_log`` holds the *span* of numbers at which its before-image was current. A
diff reads the rows between its two numbers, and compares the keys whose span includes the earlier
one. It thus finds each key once, in the order of the changes. ``log_blocks`` skips temporary keys.
"""

from collections.abc import Iterator
from copy import replace
from typing import Any, Final, NamedTuple

from sos.base.names.snapshot_names import (
    alias_of,
    is_alias,
    is_snapshot_name,
    split_window_alias,
    window_alias,
)
from sos.catalog.rules.history.log_blocks import changed_keys, cursor_after, cursor_number
from sos.catalog.rules.view import CatalogView, Rows
from sos.catalog.schema.fields import NUMBER_MAX
from sos.catalog.schema.model import (
    BucketRecord,
    BucketSetting,
    EncryptionMode,
    ObjectRecord,
    Switch,
    Versioning,
    Window,
)
from sos.catalog.schema.snapshots.history import BucketSnapshot, HistoryOwner, TimeMark
from sos.catalog.schema.snapshots.history_tables import (
    HISTORIES,
    SNAPSHOT_ORDER,
    SNAPSHOTS,
    TIME_MARKS,
    packed,
)
from sos.catalog.schema.tables import Table

SCAN_ROWS_MAX: Final = 1000  # A page of a diff ends after about this many changes, even if empty.


def bucket_rows[Record](
    view: Rows, table: Table[Any, Record], bucket_id: int, start: bytes = b""
) -> Iterator[Record]:
    """Yield a bucket's records in ``table``, from the key that continues with ``start``."""
    prefix = table.prefix + packed(bucket_id)
    return (table.decode(*row) for row in view.scan_rows(prefix, prefix + start))


def histories(view: Rows, bucket_id: int = 0) -> Iterator[HistoryOwner]:
    """Yield the buckets that have history rows, from ``bucket_id`` on."""
    rows = view.scan_rows(HISTORIES.prefix, HISTORIES.row_key(bucket_id))
    return (HISTORIES.decode(*row) for row in rows)


def owning_bucket(view: CatalogView, owner: HistoryOwner) -> BucketRecord | None:
    """Return the bucket of a history, unless it was deleted."""
    bucket = view.bucket(owner.bucket)
    return bucket if bucket is not None and bucket.bucket_id == owner.bucket_id else None


# --- snapshots ------------------------------------------------------------------------------------
def find_snapshot(view: Rows, bucket: BucketRecord, name: str) -> BucketSnapshot | None:
    """Return the bucket's snapshot with this name, or None. The name need not be valid."""
    return view.get(SNAPSHOTS, alias_of(bucket.name, name)) if is_snapshot_name(name) else None


def find_alias(view: Rows, alias: str) -> BucketSnapshot | None:
    """Return the snapshot with this alias, or None. The alias need not be valid."""
    return view.get(SNAPSHOTS, alias) if is_alias(alias) else None


def snapshots_of(
    view: Rows, bucket_id: int, number: int = 0, after: str = ""
) -> Iterator[BucketSnapshot]:
    """Yield snapshots by number and name, beginning at ``number`` with names above ``after``."""
    return bucket_rows(view, SNAPSHOT_ORDER, bucket_id, packed(number) + after.encode() + b"\0")


def bucket_at(bucket: BucketRecord, number: int) -> BucketRecord:
    """Return a record through which readers see all keys at ``number``. Never store it."""
    return replace(bucket, switch=Switch("", number))


def snapshot_as_bucket(view: CatalogView, alias: str) -> BucketRecord | None:
    """Return what an alias shows: its bucket's past, without versions, expiry or object lock."""
    if (past := _aliased_state(view, alias)) is None:
        return None
    hidden = 1 << BucketSetting.LIFECYCLE.value | 1 << BucketSetting.OBJECT_LOCK.value
    return replace(past, versioning=Versioning.NEVER, configured=past.configured & ~hidden)


def _aliased_state(view: CatalogView, alias: str) -> BucketRecord | None:
    if (snapshot := find_alias(view, alias)) and (bucket := view.bucket(snapshot.bucket)):
        return bucket_at(bucket, snapshot.number)
    if (place := split_window_alias(alias)) and (owner := view.get(HISTORIES, place[0])):
        bucket = owning_bucket(view, owner)
        number = place[1]
        if bucket and is_in_window(bucket, number) and alias == window_alias(bucket.name, *place):
            return bucket_at(bucket, number)
    return None


# --- the window -----------------------------------------------------------------------------------
def is_in_window(bucket: BucketRecord, number: int) -> bool:
    """Return whether the window keeps the state at ``number``, and no running switch hides it."""
    newest = NUMBER_MAX if bucket.switch is None else bucket.switch.number
    return bucket.window is not None and bucket.window.floor <= number <= newest


def window_start_ms(window: Window, now_ms: int) -> int:
    """Return the earliest time whose state the window offers."""
    return max(window.since_ms, now_ms - window.keep_s * 1000)


def marks_from(view: Rows, bucket_id: int, window: Window, time_s: int) -> Iterator[TimeMark]:
    """Yield the window's time marks, from the second ``time_s`` on."""
    return bucket_rows(view, TIME_MARKS, bucket_id, packed(window.opened, time_s))


def state_at(view: Rows, bucket: BucketRecord, at_ms: int, now_ms: int) -> tuple[int, int] | None:
    """Return the number and time of the last state that the window has at the start of a second.

    The number is ``NUMBER_MAX`` if the bucket has not changed since.
    """
    window = bucket.window
    if window is None or not window_start_ms(window, now_ms) <= at_ms <= now_ms:
        return None
    marks = marks_from(view, bucket.bucket_id, window, at_ms // 1000)
    time_ms = at_ms // 1000 * 1000
    if (mark := next(marks, None)) is None:
        return NUMBER_MAX if bucket.switch is None else bucket.switch.number, time_ms
    return mark.number, time_ms if mark.frozen_ms is None else min(time_ms, mark.frozen_ms)


# --- differences ----------------------------------------------------------------------------------
class Difference(NamedTuple):
    """A key that was added (``old`` is None), deleted (``new`` is None) or changed."""

    key: str
    old: ObjectRecord | None
    new: ObjectRecord | None


class DiffPage(NamedTuple):
    """Differences in the order of each key's first change. The last page has no ``cursor``."""

    differences: list[Difference]
    cursor: bytes | None


def diff(
    view: CatalogView,
    bucket: BucketRecord,
    old: int,
    new: int | None = None,
    *,
    prefix: str = "",
    cursor: bytes = b"",
    limit: int = SCAN_ROWS_MAX,
) -> DiffPage:
    """Compare the states at two numbers, in either order. None stands for what readers see now.

    A cursor has the digest of a key only if the page lists that key, because the caller may have no
    right to the other keys. A page that is not full therefore ends between two numbers.
    """
    first, last = sorted((old, NUMBER_MAX if new is None else new))
    target = bucket if new is None else bucket_at(bucket, new)
    # During a switch, readers still see the keys that have been deleted since its start.
    absent_from = last if new is not None or bucket.switch is None else bucket.switch.number
    found: list[Difference] = []
    last_scanned = first
    keys = changed_keys(view.scan_rows, bucket.bucket_id, first, last, cursor, absent_from)
    for scanned, (place, key) in enumerate(keys):
        if len(found) >= limit:
            return DiffPage(found, cursor)
        if scanned >= SCAN_ROWS_MAX and cursor_number(place) > last_scanned:
            return DiffPage(found, cursor_after(last_scanned))
        cursor = place
        last_scanned = cursor_number(place)
        if key is not None and key.startswith(prefix):
            before = view.object_at(bucket.bucket_id, key, old)
            after = view.visible_object(target, key)
            if not is_same_object(before, after):
                found.append(Difference(key, before, after if _content(after) else None))
    return DiffPage(found, None)


def is_same_object(first: ObjectRecord | None, second: ObjectRecord | None) -> bool:
    """Compare content, metadata, tags and encryption, but not times, versions, ACLs or locks."""
    return _content(first) == _content(second)


def _content(record: ObjectRecord | None) -> tuple[object, ...]:
    if record is None or record.is_marker:
        return ()
    protection: object = None
    if (encryption := record.encryption) is not None:
        # With SSE-C, the key is part of the comparison: a client that has only the first key cannot
        # read the same bytes under another key.
        is_sse_c = encryption.mode is EncryptionMode.SSE_C
        protection = encryption if is_sse_c else (encryption.mode, encryption.kms_label)
    return record.etag, record.size_bytes, record.checksum, record.headers, record.tags, protection
