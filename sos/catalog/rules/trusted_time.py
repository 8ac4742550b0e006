"""Prevents a wrong clock from expiring data or ending a lock early. Pure.

A command carries the time of the node that proposed it. That time may be stored as the date of a
write. Any rule that deletes by age or ends a lock must first pass the time through this module.
Below ``LEVEL_TRUSTED_TIME`` the catalog has no trusted time, and each function returns its
argument.
"""

from collections.abc import Iterator
from typing import Any, cast

from msgspec import Struct

from sos.catalog.rules.registry import rule_for
from sos.catalog.rules.view import CatalogView, Decision, PutRow, Rows
from sos.catalog.schema.commands import Position
from sos.catalog.schema.fields import NUMBER_MAX
from sos.catalog.schema.model import ObjectLock, ObjectRecord
from sos.catalog.schema.results import Done
from sos.catalog.schema.tables import LIFECYCLE_PAUSES, TRUSTED_TIME, Table
from sos.catalog.schema.trusted_time import (
    RECORD_AGE_MS_MAX,
    ClockJump,
    RecordTime,
    TrustedTime,
    WrongDates,
)
from sos.shared.lifecycle_rule import DAY_MS


@rule_for(RecordTime)
def decide_record_time(view: CatalogView, command: RecordTime, position: Position) -> Decision:
    """Store the record. The result says whether it was stored."""
    old = view.get(TRUSTED_TIME, None)
    if command.if_revision != (None if old is None else old.revision):
        return Decision(Done(existed=False))
    return Decision(Done(), [PutRow(TRUSTED_TIME, None, command.time)])


def expiry_time_ms(view: Rows, now_ms: int) -> int:
    """Lower a command's time to one that has certainly been reached.

    Only a rule may call this. Outside a command, the trusted time of an idle store can be of any
    age.
    """
    time = view.get(TRUSTED_TIME, None)
    if time is None:
        return now_ms
    # The stored time may be up to ``RECORD_AGE_MS_MAX`` old. Unless a clock has jumped, allow for
    # that age, so that a short lock still ends on time.
    return min(now_ms, time.earlier_ms + (0 if time.jumps else RECORD_AGE_MS_MAX))


def dating_time_ms(view: Rows, now_ms: int) -> int:
    """Return the date for a deletion by age, such as the date of a new delete marker.

    The command's time errs on the early side, so that nothing expires too soon. A date must not be
    too early, because later ages count from it.
    """
    time = view.get(TRUSTED_TIME, None)
    return now_ms if time is None else max(now_ms, min(time.later_ms, NUMBER_MAX))


def age_start_ms(view: Rows, date_ms: int) -> int:
    """Return the time from which the age of something with this date counts.

    That is normally the date itself. If a slow clock may have produced the date, the result is the
    latest time at which the write can really have happened.
    """
    time = view.get(TRUSTED_TIME, None)
    if time is None:
        return date_ms
    for period in time.wrong_dates:
        if period.start_ms <= date_ms <= period.end_ms:
            date_ms = min(date_ms + period.early_ms, period.end_ms)
    return date_ms


def enforced_lock(view: Rows, record: ObjectRecord) -> ObjectLock | None:
    """Return the version's lock. A default retention counts from ``age_start_ms``.

    A version does not store where its retention came from. A default retention is recognized by
    its end, which follows the version's date by whole days, to the millisecond.
    """
    lock = record.lock
    if lock is None or lock.mode is None:
        return lock
    length_ms = lock.until_ms - record.modified_ms
    if length_ms <= 0 or length_ms % DAY_MS:
        return lock
    until_ms = age_start_ms(view, record.modified_ms) + length_ms
    return lock._replace(until_ms=min(until_ms, NUMBER_MAX))


def assuming(view: CatalogView, time: TrustedTime | None) -> CatalogView:
    """Return a view in which the rules see ``time`` and no lifecycle pause. Only reports use it."""
    return cast("CatalogView", _AssumedTime(view, time))


class _AssumedTime(Struct, frozen=True):
    view: CatalogView
    time: TrustedTime | None

    def __getattr__(self, name: str) -> object:
        return getattr(self.view, name)

    def get(self, table: Table[Any, Any], key: object) -> object:
        if table is TRUSTED_TIME:
            return self.time
        return None if table is LIFECYCLE_PAUSES else self.view.get(table, key)


def doubtful_periods(time: TrustedTime) -> Iterator[WrongDates]:
    """Yield the periods with wrong dates, and those that the pending clock jumps would add."""
    yield from time.wrong_dates
    earlier_jumps_ms = 0
    for jump in time.jumps:
        if (period := early_dates(jump, earlier_jumps_ms)) is not None:
            yield period
        earlier_jumps_ms += jump.size_ms


def early_dates(jump: ClockJump, earlier_jumps_ms: int = 0) -> WrongDates | None:
    """Return the period in which writes were dated too early, if ``jump`` leaves one in doubt."""
    if jump.doubted_since_ms is None:
        return None
    if jump.size_ms < 0:  # The clock is still wrong, so the true time can be any later one.
        return WrongDates(jump.doubted_since_ms, NUMBER_MAX, early_ms=NUMBER_MAX)
    end_ms = jump.at_ms + earlier_jumps_ms + jump.size_ms
    return WrongDates(jump.doubted_since_ms, end_ms, jump.size_ms, 0, jump.downtime_ms)
