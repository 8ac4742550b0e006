"""Decides which jumps of the clock the trusted time follows. Pure.

The trusted time advances only with running time, so it never passes the true time by itself. A
store that was switched off and a clock that is wrong look the same: the clock has jumped. The jump
waits in the record, and meanwhile nothing expires by it. The trusted time follows the jump when

- the kernel reports the clock as synchronized, or the operator accepts the clock;
- the clock has kept a jump of up to 90 days for 12 running hours; or
- the clock has been behind for 12 running hours, and for longer than the store had existed. Such a
  store was probably created with a wrong clock.

If the clock undoes a jump, the record keeps only the period in which writes got wrong dates.

A forward jump is doubted if the clock may have been behind before it. Ages then count as if it was,
until the operator confirms that the jump was downtime. A step back proves that the clock was wrong,
so the part of a jump that may correct one cannot be confirmed.
"""

from collections.abc import Collection
from copy import replace
from typing import Final

from msgspec import Struct

from sos.catalog.rules.trusted_time import early_dates
from sos.catalog.schema.fields import NUMBER_MAX
from sos.catalog.schema.trusted_time import TOLERANCE_MS, ClockJump, TrustedTime, WrongDates
from sos.shared.lifecycle_rule import DAY_MS
from sos.status.clock_types import DoubtedJump

WAIT_MS: Final = DAY_MS // 2
JUMP_MS_MAX: Final = 90 * DAY_MS
_ITEMS_MAX: Final = 16  # The record holds this many jumps and periods. More are merged.


class ClockReading(Struct, frozen=True, kw_only=True):
    """What the clocks of a majority show."""

    clock_ms: int
    is_synchronized: bool
    # Whether this process has already run with the unconfirmed clock. A jump forward then cannot be
    # downtime.
    was_running: bool
    is_test: bool  # A test sets the clock, and each jump counts as time that has passed.
    marks_confirmable: bool  # Whether the feature level allows ``downtime_ms``.


class _Doubt(Struct, frozen=True):
    since_ms: int | None  # From this time on, writes may have been dated too early.
    proven_ms: int = 0  # This much of the jump may correct a clock that is known to be wrong.


def first_time(reading: ClockReading) -> TrustedTime:
    """Return the first record of a store, for which the clock is the only evidence."""
    since_ms = None if reading.is_synchronized else max(reading.clock_ms - TOLERANCE_MS, 0)
    return TrustedTime(trusted_ms=reading.clock_ms, unconfirmed_since_ms=since_ms)


def has_jumped(time: TrustedTime, clock_ms: int) -> bool:
    """Return whether the clock has made a jump that ``time`` does not list."""
    return abs(clock_ms - time.trusted_ms - time.offset_ms) > TOLERANCE_MS


def after_reading(time: TrustedTime, reading: ClockReading, *, created_ms: int) -> TrustedTime:
    """Return the record that follows from ``reading``. The store was created at ``created_ms``."""
    old_jumps = time.jumps
    is_new_jump = has_jumped(time, reading.clock_ms)
    if is_new_jump:
        time = _after_jump(time, reading)
    if reading.is_synchronized:
        time = accept_clock(time if reading.is_test else _doubt_large_jumps(time, reading))
    while wait_ms(time, created_ms=created_ms) == 0:
        time = _accept_oldest(time)
    if not reading.is_synchronized and time.unconfirmed_since_ms is None:
        time = replace(time, unconfirmed_since_ms=time.later_ms)
    has_changed = is_new_jump or time.jumps != old_jumps
    return replace(time, revision=time.revision + has_changed)


def accept_clock(time: TrustedTime, downtime: Collection[str] = ()) -> TrustedTime:
    """Return the record for a clock that is known to be right.

    ``downtime`` has the ids of the doubted jumps that the operator has confirmed.
    """
    while time.jumps:
        time = _accept_oldest(time)
    # The clock is right, so an accepted backward jump will not be undone.
    accepted = None if _set_back_ms(time) else time.accepted
    settled = (
        period._replace(early_ms=period.early_ms - period.downtime_ms, downtime_ms=0)
        if period.jump_id in downtime
        else period
        for period in time.wrong_dates
    )
    periods = tuple(period for period in settled if period.early_ms or period.late_ms)
    return replace(
        time, accepted=accepted, unconfirmed_since_ms=None, wrong_dates=periods, step_back=None
    )


def doubted_jumps(time: TrustedTime) -> list[DoubtedJump]:
    """Return the forward jumps that would still delay expiry after ``accept_clock``."""
    return [
        DoubtedJump(
            id=period.jump_id,
            since_ms=period.start_ms,
            end_ms=period.end_ms,
            size_s=round(period.early_ms / 1000),
            is_confirmable=period.downtime_ms > 0,
        )
        for period in accept_clock(time).wrong_dates
        if period.early_ms
    ]


def far_ahead_ms(time: TrustedTime) -> int:
    """Return the sum of the forward jumps that running time does not get accepted."""
    return sum(jump.size_ms for jump in time.jumps if _is_far_ahead(time, jump))


def wait_ms(time: TrustedTime, *, created_ms: int) -> int | None:
    """Return the running time until the oldest jump is accepted, or None if it will not be."""
    if not time.jumps:
        return None
    jump = time.jumps[0]
    needed_ms = _needed_ms(time, jump, created_ms)
    return None if needed_ms is None else max(jump.at_ms + needed_ms - time.trusted_ms, 0)


def total_wait_ms(time: TrustedTime, *, created_ms: int) -> int | None:
    """Return the running time until every jump is accepted, or None if one will not be."""
    waited_ms = 0
    while time.jumps:
        if (next_ms := wait_ms(time, created_ms=created_ms)) is None:
            return None
        waited_ms += next_ms
        time = _accept_oldest(replace(time, trusted_ms=time.trusted_ms + next_ms))
    return waited_ms


def _doubt_large_jumps(time: TrustedTime, reading: ClockReading) -> TrustedTime:
    """Mark the dates from before each large jump as doubtful.

    The kernel confirms the clock now, but not the clock that dated the writes before the jump. That
    clock may have been years behind, as in a store that was created without a network. Only the
    operator can confirm that the store was really off for so long.
    """
    doubts = [_Doubt(time.unconfirmed_since_ms)]
    jumps = (
        _doubted(jump, [_doubt_of(jump), *doubts], reading) if jump.size_ms > JUMP_MS_MAX else jump
        for jump in time.jumps
    )
    return replace(time, jumps=tuple(jumps))


def _doubt_of(jump: ClockJump) -> _Doubt:
    proven_ms = jump.size_ms - jump.downtime_ms if jump.size_ms > 0 else NUMBER_MAX
    return _Doubt(jump.doubted_since_ms, proven_ms)


def _doubted(jump: ClockJump, doubts: list[_Doubt], reading: ClockReading) -> ClockJump:
    """Return the jump with ``doubts``. What they do not prove can be confirmed as downtime."""
    doubts = [doubt for doubt in doubts if doubt.since_ms is not None]
    rest_ms = jump.size_ms - sum(doubt.proven_ms for doubt in doubts)
    return jump._replace(
        doubted_since_ms=_earliest([doubt.since_ms for doubt in doubts]),
        downtime_ms=rest_ms
        if doubts and reading.marks_confirmable and rest_ms > TOLERANCE_MS
        else 0,
    )


def _is_far_ahead(time: TrustedTime, jump: ClockJump) -> bool:
    return jump.size_ms > JUMP_MS_MAX + _set_back_ms(time)


def _needed_ms(time: TrustedTime, jump: ClockJump, created_ms: int) -> int | None:
    if jump.size_ms < -JUMP_MS_MAX:
        return max(WAIT_MS, jump.at_ms - created_ms)
    return None if _is_far_ahead(time, jump) else WAIT_MS


def _set_back_ms(time: TrustedTime) -> int:
    """Return the size of the last accepted jump if it went backward, or else 0.

    The clock may still undo that jump.
    """
    return 0 if time.accepted is None else max(-time.accepted.size_ms, 0)


def _after_jump(time: TrustedTime, reading: ClockReading) -> TrustedTime:
    """Drop the jumps that the clock has undone, and add one for the remaining difference."""
    gap_ms = reading.clock_ms - time.trusted_ms
    step_ms = gap_ms - time.offset_ms
    date_ms = max(reading.clock_ms, time.trusted_ms)
    kept = list(time.jumps)
    undone = []
    while kept and (kept[-1].size_ms < 0 or _total_ms(kept) > gap_ms + TOLERANCE_MS):
        undone.append(kept.pop())
    kept_ms = _total_ms(kept)
    if (late_ms := _total_ms(undone)) > 0:
        time = _with_period(time, WrongDates(undone[-1].at_ms + kept_ms, date_ms, late_ms=late_ms))

    # The new jump records the doubts about earlier dates, in case the clock proves to be right.
    doubts = [_doubt_of(jump) for jump in undone]
    if gap_ms < -TOLERANCE_MS:
        # Writes are now dated by the trusted time, which lacks any downtime before this jump.
        doubts.append(_Doubt(time.trusted_ms, NUMBER_MAX))
    if step_ms < 0:
        time = _with_step_back(time, date_ms, step_ms)
    else:
        # A step forward that undoes at least half of a step back is a correction, not downtime.
        if (back := time.step_back) is not None and 2 * step_ms >= -back.size_ms:
            doubts.append(_Doubt(back.at_ms, -back.size_ms))
            time = replace(time, step_back=None)
        if reading.was_running:  # The clock may have been behind until now.
            doubts.append(_Doubt(time.unconfirmed_since_ms))
        elif step_ms <= JUMP_MS_MAX:  # After downtime, a new setting of the clock begins.
            time = replace(time, unconfirmed_since_ms=None)

    if abs(gap_ms - kept_ms) > TOLERANCE_MS:
        kept.append(_doubted(ClockJump(time.trusted_ms, gap_ms - kept_ms), doubts, reading))
    if len(kept) > _ITEMS_MAX:
        # Merge the smallest neighbours, unless their sum would be too large to be accepted. The
        # newest jump stays apart, because the clock may undo it.
        index = min(range(len(kept) - 2), key=lambda index: _total_ms(kept[index : index + 2]))
        older, newer = kept[index : index + 2]
        if (size_ms := older.size_ms + newer.size_ms) <= JUMP_MS_MAX:
            doubts = [_doubt_of(older), _doubt_of(newer)]
            kept[index : index + 2] = [_doubted(newer._replace(size_ms=size_ms), doubts, reading)]
    return replace(time, jumps=tuple(kept))


def _with_step_back(time: TrustedTime, date_ms: int, size_ms: int) -> TrustedTime:
    """Record that the clock stepped back, so that dates from ``date_ms`` on are used again.

    An earlier step back is merged with this one, so its dates remain doubtful.
    """
    step = ClockJump(date_ms, size_ms)
    if (earlier := time.step_back) is not None:
        step = ClockJump(min(earlier.at_ms, date_ms), max(earlier.size_ms, size_ms))
    since_ms = _earliest([time.unconfirmed_since_ms, date_ms])
    return replace(time, step_back=step, unconfirmed_since_ms=since_ms)


def _accept_oldest(time: TrustedTime) -> TrustedTime:
    jump, *others = time.jumps
    trusted_ms = max(time.trusted_ms + jump.size_ms, 0)
    accepted = time.accepted
    if jump.size_ms < 0:
        # The dates were too late since the jump that this one undoes, or else since any time.
        start_ms = 0
        if accepted is not None and accepted.size_ms + TOLERANCE_MS >= -jump.size_ms:
            start_ms = accepted.at_ms
        # A jump that the clock has taken back was not downtime.
        periods = (
            period if period.end_ms <= trusted_ms else period._replace(downtime_ms=0)
            for period in time.wrong_dates
        )
        time = replace(time, wrong_dates=tuple(periods))
        time = _with_period(time, WrongDates(start_ms, trusted_ms, late_ms=-jump.size_ms))
        time = _with_step_back(time, trusted_ms, jump.size_ms)
        accepted = ClockJump(trusted_ms, jump.size_ms)
    else:
        if (period := early_dates(jump)) is not None:
            # A write is dated before the leader reads the clock for the record in front of it.
            start_ms = max(period.start_ms - TOLERANCE_MS, 0)
            time = _with_period(time, period._replace(start_ms=start_ms))
        if accepted is None or 2 * jump.size_ms >= abs(accepted.size_ms):
            accepted = jump
    jumps = tuple(other._replace(at_ms=other.at_ms + jump.size_ms) for other in others)
    return replace(time, trusted_ms=trusted_ms, jumps=jumps, accepted=accepted)


def _with_period(time: TrustedTime, period: WrongDates) -> TrustedTime:
    periods = [*time.wrong_dates, period]
    if len(periods) > _ITEMS_MAX:
        # Merge the oldest neighbours of one kind, so that a proof absorbs no mere doubt.
        kinds = [period.downtime_ms > 0 for period in periods]
        index = min(range(_ITEMS_MAX), key=lambda index: kinds[index] != kinds[index + 1])
        older, newer = periods[index : index + 2]
        merged = WrongDates(
            start_ms=min(older.start_ms, newer.start_ms),
            end_ms=max(older.end_ms, newer.end_ms),
            early_ms=older.early_ms + newer.early_ms,
            late_ms=max(older.late_ms, newer.late_ms),
            downtime_ms=older.downtime_ms + newer.downtime_ms,
        )
        periods[index : index + 2] = [merged]
    return replace(time, wrong_dates=tuple(periods))


def _total_ms(jumps: list[ClockJump]) -> int:
    return sum(jump.size_ms for jump in jumps)


def _earliest(times_ms: list[int | None]) -> int | None:
    return min((time_ms for time_ms in times_ms if time_ms is not None), default=None)
