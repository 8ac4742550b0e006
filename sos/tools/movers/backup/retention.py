"""Decides which backups a prune keeps. Pure."""

from collections.abc import Mapping
from typing import Final

from msgspec import Struct

_DAY_MS: Final = 86_400_000
_GAP_DAYS_MAX: Final = 90  # A longer pause between two backups may be a clock that jumped ahead.


class Retention(Struct, frozen=True, kw_only=True):
    """Keep the ``last`` backups, and the last backup of each of ``daily`` days that have one.

    Days are in UTC. The current time plays no part, so a pause in backups removes none. The order
    of backups is that of their ids, whatever their dates say.
    """

    last: int
    daily: int

    def select(self, created_ms: Mapping[str, int | None]) -> set[str]:
        """Return the ids to keep, given the time of each backup from oldest to newest.

        The newest backup is always kept. A damaged backup has no time. It counts for no rule, and
        is kept unless newer backups satisfy both rules.
        """
        kept: set[str] = set()
        days = _Days(self.daily)
        last_left = max(1, self.last)
        for backup_id, time_ms in reversed(list(created_ms.items())):
            if time_ms is None:
                if last_left > 0 or days.left > 0:
                    kept.add(backup_id)
                continue
            if days.take(time_ms // _DAY_MS):
                kept.add(backup_id)
            if last_left > 0:
                last_left -= 1
                kept.add(backup_id)
        return kept


class _Days:
    """Counts the days of backups from the newest to the oldest, and allows for wrong clocks.

    When a clock is set wrong, and again when it is corrected, the backups of one real day get two
    dates. Each such split would use up a day of the rule, and remove an older backup too early. The
    dates do not show which side of a jump is right, so both sides count, and the rule is extended:

    - by two days if an older backup has a later date, because the clock has then jumped both ways;
    - by one day for the first long gap, because the clock may have jumped ahead and stayed there.

    The total extension is limited. Otherwise erratic dates would prevent every removal.
    """

    def __init__(self, count: int) -> None:
        self.left = count
        self._extra_left = count + 2 if count else 0
        self._has_seen_gap = False
        self._newer_day: int | None = None

    def take(self, day: int) -> bool:
        """Return whether the next older backup is the last one of a day to keep."""
        newer_day = self._newer_day
        self._newer_day = day
        if newer_day is not None:
            if day == newer_day:
                return False
            if day > newer_day:
                self._extend(2)
            elif newer_day - day > _GAP_DAYS_MAX and not self._has_seen_gap:
                self._has_seen_gap = True
                self._extend(1)
        if self.left == 0:
            # All days are taken. A jump among still older backups has displaced none of them.
            self._extra_left = 0
            return False
        self.left -= 1
        return True

    def _extend(self, count: int) -> None:
        count = min(count, self._extra_left)
        self._extra_left -= count
        self.left += count
