"""One lifecycle rule, and the times at which it expires versions and uploads. Pure."""

from typing import Final

from msgspec import Struct

from sos.shared.since import StoredEnum

DAY_MS: Final = 24 * 3600 * 1000
_LAST_MIDNIGHT_MS: Final = 253_402_214_400_000  # In the year 9999.


class FilterForm(StoredEnum):
    """The XML form of a rule's filter. It is stored, so that the rule reads back unchanged."""

    PREFIX = 1  # A legacy ``Prefix`` element instead of a ``Filter``.
    PLAIN = 2  # A ``Filter`` with one condition.
    AND = 3  # A ``Filter`` with an ``And``.
    EMPTY = 4  # An empty ``Filter``.


class LifecycleRule(Struct, frozen=True, kw_only=True):
    """One lifecycle rule. None means not specified. Size limits are exclusive and in bytes."""

    name: str
    is_enabled: bool
    form: FilterForm = FilterForm.PLAIN
    prefix: str | None = None
    tags: tuple[tuple[str, str], ...] = ()
    larger_than: int | None = None
    smaller_than: int | None = None
    days: int | None = None
    date_ms: int | None = None  # Always a midnight UTC.
    removes_markers: bool | None = None  # ExpiredObjectDeleteMarker
    noncurrent_days: int | None = None
    newer_noncurrent: int | None = None  # This many noncurrent versions are kept regardless of age.
    abort_days: int | None = None

    def covers(self, key: str, size_bytes: int, tags: tuple[tuple[str, str], ...]) -> bool:
        """Return whether the rule is enabled and its filter matches a version."""
        return (
            self.is_enabled
            and key.startswith(self.prefix or "")
            and (self.larger_than is None or size_bytes > self.larger_than)
            and (self.smaller_than is None or size_bytes < self.smaller_than)
            and all(tag in tags for tag in self.tags)
        )

    def expiry_ms(self, modified_ms: int) -> int | None:
        """Return when a current version expires, or None if this rule never expires it."""
        if self.days is not None:
            return midnight_after(modified_ms + self.days * DAY_MS)
        return None if self.date_ms is None else min(self.date_ms, _LAST_MIDNIGHT_MS)

    def marker_expiry_ms(self, modified_ms: int) -> int | None:
        """Return when a delete marker expires if it is the only version of its key."""
        if self.removes_markers:
            return midnight_after(modified_ms)
        return self.expiry_ms(modified_ms)

    def noncurrent_expiry_ms(self, since_ms: int) -> int | None:
        """Return when a version that became noncurrent at ``since_ms`` expires, by age alone."""
        if self.noncurrent_days is None:
            return None
        return midnight_after(since_ms + self.noncurrent_days * DAY_MS)

    def abort_ms(self, initiated_ms: int) -> int | None:
        """Return when an incomplete multipart upload is aborted."""
        if self.abort_days is None:
            return None
        return midnight_after(initiated_ms + self.abort_days * DAY_MS)


def midnight_after(time_ms: int) -> int:
    """Return the first midnight UTC after ``time_ms``, capped at what an HTTP date can express."""
    return min((time_ms // DAY_MS + 1) * DAY_MS, _LAST_MIDNIGHT_MS)
