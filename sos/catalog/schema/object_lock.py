"""Object lock: what protects a version, and for how long. Pure.

Source: s3.md 1.3 (UG: object-lock, object-lock-managing). Judged in apply by the command's reading of the clock.
"""

from __future__ import annotations

from functools import lru_cache
from typing import Final, NamedTuple

from sos.base.packing import pack, unpack
from sos.catalog.schema.fields import NUMBER_MAX, items, number
from sos.catalog.schema.lifecycle import DAY_MS
from sos.catalog.schema.model import LockMode, ObjectLock

_YEAR_DAYS: Final = 365


class DefaultRetention(NamedTuple):
    """What new versions in a bucket get that bring no retention; of days and years one is 0."""

    mode: LockMode
    days: int
    years: int

    def lock(self, lock: ObjectLock | None, written_ms: int) -> ObjectLock:
        """``lock`` with this retention."""
        until_ms = written_ms + (self.days + self.years * _YEAR_DAYS) * DAY_MS
        return (lock or ObjectLock())._replace(mode=self.mode, until_ms=min(until_ms, NUMBER_MAX))


def is_locked(lock: ObjectLock | None, now_ms: int, *, bypasses: bool) -> bool:
    """Whether the version may not be deleted now."""
    if lock is None:
        return False
    if lock.legal_hold:
        return True
    return is_retained(lock, now_ms) and not (bypasses and lock.mode is LockMode.GOVERNANCE)


def is_retained(lock: ObjectLock, now_ms: int) -> bool:
    """Whether its retention period is not over."""
    return lock.mode is not None and lock.until_ms > now_ms


def may_retain(
    lock: ObjectLock, mode: LockMode | None, until_ms: int, now_ms: int, *, bypasses: bool
) -> bool:
    """Whether a retention may be replaced by this one: only by a longer one of its kind, or by who may lift it."""
    if not is_retained(lock, now_ms) or (mode is lock.mode and until_ms >= lock.until_ms):
        return True
    return bypasses and lock.mode is LockMode.GOVERNANCE


# --- the bucket's setting -----------------------------------------------------------------------------
def pack_retention(retention: DefaultRetention | None) -> bytes:
    """The bucket's setting; None: object lock without a default."""
    return pack((1, None if retention is None else (retention.mode.value, *retention[1:])))


@lru_cache(maxsize=64)
def unpack_retention(data: bytes) -> DefaultRetention | None:
    """From ``pack_retention``. None also for other bytes: apply reads them, and may not fail."""
    try:
        _, fields = items(unpack(data))
        if fields is None:
            return None
        mode, days, years = items(fields)
        return DefaultRetention(LockMode(number(mode)), _period(days), _period(years))
    except ValueError:
        return None


def _period(value: object) -> int:
    """More than the S3 layer lets through, and little enough for the times that follow."""
    return min(number(value), 1 << 20)
