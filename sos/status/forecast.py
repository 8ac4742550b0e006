"""Decides when the store will be full, from its usable space in the last weeks. Pure.

The store is full when ``usable_bytes`` reaches 0, so reserves, replicas, erasure coding and the
fullest member count as they do in ``sos.status.capacity``. A wrong date is worse than none, so
there is a forecast only if the daily peaks of use have risen along a line for whole weeks.
A cleanup that has recurred, such as a monthly purge, is expected to recur again.
"""

from collections.abc import Iterable, Sequence
from itertools import accumulate, pairwise
from statistics import correlation, fmean, median
from typing import Final, NamedTuple

from msgspec import Struct

from sos.status.capacity_types import Forecast

_HOUR_S: Final = 3600
_DAY_S: Final = 24 * _HOUR_S
_WEEK_DAYS: Final = 7
_SOON_DAYS: Final = 30  # `sos doctor` has a note below this.
_HORIZON_DAYS: Final = 5 * 365  # A few weeks of figures say nothing about a later date.
_ALERT_DAYS: Final = 3  # The horizon of the alert SosCapacityFillsUp.

# Whole weeks cancel the weekly rhythm. The shortest period that shows a trend is the most current.
_PERIODS_DAYS: Final = (7, 14, 21, 28)
_LOOKBACK_DAYS: Final = 8  # Use must pass the peaks of this many days before the period.
_COVERAGE_MIN: Final = 2 / 3  # The share of the period's hours that must have a record.
_FIT_MIN: Final = 0.9  # R squared. One step on a flat line reaches 0.76 at most.
_UNUSUAL_FACTOR: Final = 3  # An unusual day changes this many times as much as the median day.
_EVENT_DAYS_MAX: Final = 4  # An import or a cleanup touches this many days at most.
_CLEANUP_KNOWN_DAYS: Final = 16  # By then, the peaks show a weekly cleanup twice.
_TREND_DAYS: Final = _PERIODS_DAYS[-1] + _LOOKBACK_DAYS + 1
_CYCLE_DAYS: Final = range(5, 36)  # Cleanups that are this far apart are a routine.
_LATE_DAYS_MAX: Final = 4  # Months differ in length. A routine that is later than this has ended.
_KEPT_SHARE_MIN: Final = 0.2  # A routine that keeps less of the growth frees all of it, roughly.
HISTORY_DAYS: Final = 2 * _CYCLE_DAYS.stop + _LATE_DAYS_MAX  # Older records are not needed.
# ZFS and btrfs report a size that varies a little, although the disks stay the same.
_RESIZE_SHARE_MIN: Final = 0.002

_NUMBERS: Final = (
    *("zero", "one", "two", "three", "four", "five", "six"),
    *("seven", "eight", "nine", "ten", "eleven", "twelve"),
)


class _Day(NamedTuple):
    """The use in 24 hours, in bytes above that of the oldest record."""

    peak: float
    last: float
    hours: int  # The number of records. Without any, the figures are interpolated.


class _Routine(Struct, frozen=True):
    """What the last two cleanups say about the next one."""

    cycle_days: int
    age_days: int  # Of the last cleanup.
    peak: float  # The use before the last cleanup.
    kept_bytes_per_day: float  # The growth that the last cleanup left.

    @property
    def due_days(self) -> int:
        return max(self.cycle_days - self.age_days, 0)


def forecast_full(
    hours: Iterable[tuple[int, int, int]], *, usable_bytes: int | None, now_s: int
) -> Forecast | None:
    """Return the forecast, or None if the figures support none or the store is already full.

    ``hours`` has the time, the usable bytes and the raw bytes of each recorded hour, oldest first.
    Before the last five weeks, one hour of each day is enough.
    """
    days = _days(hours, now_s)[-HISTORY_DAYS:]
    if not usable_bytes or len(days) <= _WEEK_DAYS:
        return None
    routine = _routine(days)
    trend = _trend(days[-_TREND_DAYS:])
    if trend is None and routine is not None:
        trend = _trend(_weekly_lows(days)[-_TREND_DAYS:])
    if trend is None:
        return None
    period_days, growth_bytes = trend
    # A nightly backup fills the store at its peak, and not at the present time of day.
    swing_bytes = median(day.peak - day.last for day in days[-_WEEK_DAYS:])
    days_left = max(usable_bytes - swing_bytes, 0) / growth_bytes
    if routine is not None and days_left > routine.due_days:
        kept_bytes = min(routine.kept_bytes_per_day, growth_bytes)
        rise_bytes = max(  # Until the next cleanup.
            routine.peak + kept_bytes * routine.cycle_days - days[-1].last,
            swing_bytes + growth_bytes * routine.due_days,
        )
        if rise_bytes >= usable_bytes:
            days_left = routine.due_days
        elif kept_bytes < _KEPT_SHARE_MIN * growth_bytes:
            return None
        else:
            days_left = routine.due_days + (usable_bytes - rise_bytes) / kept_bytes
            growth_bytes = kept_bytes
            period_days = routine.cycle_days + routine.age_days
    is_soon = days_left < _SOON_DAYS
    # The trend ignores a burst. A distant date would be false while that burst fills the store.
    is_overtaken = (days[-1].last - days[-2].last) * _ALERT_DAYS > usable_bytes and not is_soon
    if days_left > _HORIZON_DAYS or is_overtaken:
        return None
    return Forecast(
        full_in_s=int(days_left * _DAY_S),
        growth_bytes_per_day=round(growth_bytes),
        observed_days=period_days,
        is_soon=is_soon,
        summary=describe_time_left(days_left),
    )


def describe_time_left(days: float) -> str:
    """Return a phrase such as "full in about five months", no more exact than a forecast is."""
    if days < 1:
        return "full within a day"
    if days < 13.5:
        count = round(days)
        unit = "day"
    elif days < 60:
        count = round(days / _WEEK_DAYS)
        unit = "week"
    elif days < 700:
        count = round(days * 12 / 365)
        unit = "month"
    else:
        count = round(days / 365)
        unit = "year"
    number = _NUMBERS[count] if count < len(_NUMBERS) else count
    return f"full in about {number} {unit}{'' if count == 1 else 's'}"


def _days(hours: Iterable[tuple[int, int, int]], now_s: int) -> list[_Day]:
    """Return the use in each 24 hours up to now, oldest first. Empty if the last have no record."""
    by_age: dict[int, list[int]] = {}
    used_bytes = 0
    previous: tuple[int, int] | None = None
    for time_s, usable_bytes, raw_bytes in hours:
        if time_s > now_s:  # The clock has gone back.
            break
        # A disk or a node that comes or goes changes the usable space, but not the use.
        if previous and abs(raw_bytes - previous[1]) <= _RESIZE_SHARE_MIN * raw_bytes:
            used_bytes += previous[0] - usable_bytes
        previous = usable_bytes, raw_bytes
        by_age.setdefault((now_s - time_s) // _DAY_S, []).append(used_bytes)
    if 0 not in by_age:
        return []
    known = {age: _Day(max(uses), uses[-1], len(uses)) for age, uses in by_age.items()}
    days = [known[max(known)]]
    for older, newer in pairwise(sorted(known, reverse=True)):
        rise = (known[newer].peak - known[older].peak) / (older - newer)
        gap = (known[older].peak + rise * step for step in range(1, older - newer))
        days += [*(_Day(peak, peak, 0) for peak in gap), known[newer]]
    return days


def _routine(days: Sequence[_Day]) -> _Routine | None:
    """Return the routine of the last two large cleanups, unless the next one is overdue."""
    peaks = [max(old.last, new.peak) for old, new in pairwise(days)]
    lasts = [day.last for day in days[1:]]
    freed = [peak - last for peak, last in zip(peaks, lasts, strict=True)]
    # The ordinary amounts include a nightly cleanup, which is no routine in this sense.
    ordinary = max(
        median(freed[-_PERIODS_DAYS[-1] :]), median(abs(new - old) for old, new in pairwise(lasts))
    )
    threshold = max(_UNUSUAL_FACTOR * ordinary, max(freed) / _UNUSUAL_FACTOR)
    cleanups: list[range] = []
    for day in (day for day, freed_bytes in enumerate(freed) if freed_bytes > threshold):
        is_continued = bool(cleanups) and day - cleanups[-1].start < _EVENT_DAYS_MAX
        cleanups.append(range(cleanups.pop().start if is_continued else day, day + 1))
    if len(cleanups) < 2:
        return None
    older, newer = cleanups[-2:]
    cycle_days = newer.start - older.start
    age_days = len(freed) - 1 - newer.start
    if cycle_days not in _CYCLE_DAYS or age_days > cycle_days + _LATE_DAYS_MAX:
        return None
    # The use after a cleanup does not depend on the length of the month, as the peak does.
    kept_bytes = (lasts[newer[-1]] - lasts[older[-1]]) / cycle_days
    return _Routine(cycle_days, age_days, peaks[newer.start], kept_bytes)


def _weekly_lows(days: Sequence[_Day]) -> list[_Day]:
    """Replace each day's use by the lowest of the week before, which hides a weekly backup."""
    lows = []
    for end, day in enumerate(days, start=1):
        low = min(earlier.last for earlier in days[max(end - _WEEK_DAYS, 0) : end])
        lows.append(_Day(low, low, day.hours))
    return lows


def _trend(days: Sequence[_Day]) -> tuple[int, float] | None:
    """Return the shortest period that shows steady growth, and the growth per day."""
    changes = [new.peak - old.peak for old, new in pairwise(days)]
    if len(changes) >= _CLEANUP_KNOWN_DAYS:
        changes = _without_single_event(changes, sign=-1)
    elif len(changes) >= _WEEK_DAYS:
        # The peaks do not show a cleanup of the last 24 hours yet, which may be a weekly one.
        week_ago = days[-1 - _WEEK_DAYS]
        today = days[-1]
        if today.last - week_ago.last <= (today.peak - week_ago.peak) / 4:
            return None
    for period_days in _PERIODS_DAYS:
        recorded_hours = sum(day.hours for day in days[-period_days:])
        if len(changes) < period_days or recorded_hours < _COVERAGE_MIN * period_days * 24:
            return None
        recent = _without_single_event(changes[-period_days - _LOOKBACK_DAYS :], sign=1)
        if growth_bytes := _steady_growth(recent, period_days):
            return period_days, growth_bytes
    return None


def _without_single_event(changes: Sequence[float], *, sign: int) -> list[float]:
    """Replace one import (``sign`` 1) or one cleanup (-1) by ordinary days.

    Unusual days that are far apart are kept, because they are a routine such as a weekly backup.
    """
    largest = max(sign * change for change in changes)
    threshold = _UNUSUAL_FACTOR * median(map(abs, changes))
    threshold = max(threshold, largest / _UNUSUAL_FACTOR)
    unusual = [day for day, change in enumerate(changes) if sign * change > threshold]
    if not unusual or unusual[-1] - unusual[0] >= _EVENT_DAYS_MAX:
        return list(changes)
    event = range(unusual[0] - 1, unusual[-1] + 2)  # Its first and last hours may look ordinary.
    others = [change for day, change in enumerate(changes) if day not in event]
    # Around a cleanup, the other days may still include an import, which would raise the mean.
    ordinary = fmean(others) if sign > 0 else median(others)
    return [ordinary if day in event else change for day, change in enumerate(changes)]


def _steady_growth(changes: Sequence[float], period_days: int) -> float | None:
    """Return the growth per day in the last ``period_days``, if a line describes it."""
    peaks = list(accumulate(changes, initial=0.0))
    # Refilling what a routine cleanup has freed is not growth, so only new highs count.
    highs = list(accumulate(peaks, max))[-period_days - 1 :]
    growth_bytes = (highs[-1] - highs[0]) / period_days
    noise_bytes = median(map(abs, changes[-period_days:]))
    if growth_bytes * period_days <= 3 * noise_bytes:
        return None
    has_continued = peaks[-1] - peaks[-1 - _WEEK_DAYS] >= growth_bytes * _WEEK_DAYS / 2
    is_linear = correlation(range(len(highs)), highs) ** 2 >= _FIT_MIN
    return growth_bytes if has_continued and is_linear else None
