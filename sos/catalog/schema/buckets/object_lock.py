"""Retention periods and legal holds (S3 User Guide, Object Lock). Pure.

Apply evaluates them with the clock reading in the command.
"""

from functools import lru_cache
from typing import Final, NamedTuple

from sos.base.packing import pack, unpack
from sos.catalog.schema.fields import NUMBER_MAX, items, number
from sos.catalog.schema.model import LockMode, ObjectLock
from sos.shared.lifecycle_rule import DAY_MS

_YEAR_DAYS: Final = 365


class DefaultRetention(NamedTuple):
    """The retention for new versions that specify none. Either ``days`` or ``years`` is 0."""

    mode: LockMode
    days: int
    years: int

    def lock(self, lock: ObjectLock | None, written_ms: int) -> ObjectLock:
        """Return ``lock`` with this retention."""
        until_ms = written_ms + (self.days + self.years * _YEAR_DAYS) * DAY_MS
        return (lock or ObjectLock())._replace(mode=self.mode, until_ms=min(until_ms, NUMBER_MAX))


def is_locked(lock: ObjectLock | None, now_ms: int, *, bypasses: bool) -> bool:
    """Return whether the lock forbids deleting the version now."""
    if lock is None:
        return False
    if lock.legal_hold:
        return True
    return is_retained(lock, now_ms) and not (bypasses and lock.mode is LockMode.GOVERNANCE)


def is_retained(lock: ObjectLock, now_ms: int) -> bool:
    """Return whether the retention period is still running."""
    return lock.mode is not None and lock.until_ms > now_ms


def may_retain(
    lock: ObjectLock, mode: LockMode | None, until_ms: int, now_ms: int, *, bypasses: bool
) -> bool:
    """Return whether a retention can be replaced: by a longer one of its mode, or with a bypass."""
    if not is_retained(lock, now_ms) or (mode is lock.mode and until_ms >= lock.until_ms):
        return True
    return bypasses and lock.mode is LockMode.GOVERNANCE


# --- stored form ----------------------------------------------------------------------------------
def pack_retention(retention: DefaultRetention | None) -> bytes:
    """Encode the bucket's setting. None enables object lock without a default retention."""
    return pack((1, None if retention is None else (retention.mode.value, *retention[1:])))


@lru_cache(maxsize=64)
def unpack_retention(data: bytes) -> DefaultRetention | None:
    """Decode the output of ``pack_retention``.

    Other bytes give None, because apply must not fail.
    """
    try:
        _, fields = items(unpack(data))
        if fields is None:
            return None
        mode, days, years = items(fields)
        return DefaultRetention(LockMode(number(mode)), _period(days), _period(years))
    except ValueError:
        return None


def _period(value: object) -> int:
    """Validate a period. The bound exceeds the S3 layer's, and keeps derived times in range."""
    return min(number(value), 1 << 20)
