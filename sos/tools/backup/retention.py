"""Decides which backups a prune keeps. Pure."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Final

_DAY_MS: Final = 86_400_000


@dataclass(frozen=True, slots=True, kw_only=True)
class Retention:
    """Keep the ``last`` backups, and the last backup of each of ``daily`` days that have one.

    Days are in UTC. The current time plays no part, so a pause in backups removes none.
    """

    last: int
    daily: int

    def select(self, created_ms: Mapping[str, int | None]) -> set[str]:
        """Return the ids to keep, given the time of each backup from oldest to newest.

        The newest backup is always kept. A damaged backup has no time. It counts for no rule, and
        is kept unless newer backups satisfy both rules.
        """
        kept: set[str] = set()
        days: set[int] = set()
        last_left = max(1, self.last)
        for backup_id, time_ms in reversed(list(created_ms.items())):
            needs_day = len(days) < self.daily
            if time_ms is None:
                if last_left > 0 or needs_day:
                    kept.add(backup_id)
                continue
            if needs_day and time_ms // _DAY_MS not in days:
                days.add(time_ms // _DAY_MS)
                kept.add(backup_id)
            if last_left > 0:
                last_left -= 1
                kept.add(backup_id)
        return kept
