"""Lifecycle rules of a bucket: what falls due when. Pure; apply, the walk that looks for what is due, and answers use it.

Source: s3.md 1.3 (UG: lifecycle-expire-general-considerations, intro-lifecycle-rules). Everything falls due at a midnight
UTC: an age in days is counted from the second it began and rounded up to the next one, so nothing ever goes early.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from enum import Enum
from functools import cached_property
from math import inf
from typing import Final

from sos.base.limits import MIB
from sos.base.packing import pack, unpack
from sos.catalog.schema.fields import flag, items, number, tags_from, text
from sos.catalog.schema.model import Expiry, ObjectRecord
from sos.catalog.schema.rule_index import Needs, Ranking, RuleSet, Spans

DAY_MS: Final = 24 * 3600 * 1000
_LAST_MIDNIGHT_MS: Final = 253_402_214_400_000  # of the year 9999
_VERSION: Final = 1
_KEPT_BYTES_MAX: Final = 128 * MIB  # 100 buckets with 1,000 plain rules, 2,000 with 50


class FilterForm(Enum):
    """How the client wrote what a rule covers; it reads the same again. The value is what is stored."""

    PREFIX = 1  # a ``Prefix`` beside the ``Filter`` that newer clients send
    PLAIN = 2  # a ``Filter`` with one condition
    AND = 3  # a ``Filter`` with an ``And``
    EMPTY = 4  # a ``Filter`` with nothing in it


@dataclass(frozen=True, slots=True, kw_only=True)
class LifecycleRule:
    """One ``Rule``. What is None was not said; sizes are in bytes, both limits are exclusive."""

    name: str
    is_enabled: bool
    form: FilterForm = FilterForm.PLAIN
    prefix: str | None = None
    tags: tuple[tuple[str, str], ...] = ()
    larger_than: int | None = None
    smaller_than: int | None = None
    days: int | None = None
    date_ms: int | None = None  # a midnight UTC
    removes_markers: bool | None = None  # ExpiredObjectDeleteMarker
    noncurrent_days: int | None = None
    newer_noncurrent: int | None = None  # so many noncurrent versions stay, whatever their age
    abort_days: int | None = None

    def covers(self, key: str, size_bytes: int, tags: tuple[tuple[str, str], ...]) -> bool:
        """Whether the rule is in force and its filter holds for a version."""
        return (
            self.is_enabled
            and key.startswith(self.prefix or "")
            and (self.larger_than is None or size_bytes > self.larger_than)
            and (self.smaller_than is None or size_bytes < self.smaller_than)
            and all(tag in tags for tag in self.tags)
        )

    def expiry_ms(self, modified_ms: int) -> int | None:
        """When a current version falls due that was written at ``modified_ms``; None: never by this rule."""
        if self.days is not None:
            return midnight_after(modified_ms + self.days * DAY_MS)
        return None if self.date_ms is None else min(self.date_ms, _LAST_MIDNIGHT_MS)

    def marker_expiry_ms(self, modified_ms: int) -> int | None:
        """When a delete marker falls due that is the only version of its key (UG: ManagingDelMarkers)."""
        if self.removes_markers:
            return midnight_after(modified_ms)
        return self.expiry_ms(modified_ms)

    def noncurrent_expiry_ms(self, since_ms: int) -> int | None:
        """When a version falls due that is noncurrent since ``since_ms``, if enough newer ones are kept."""
        if self.noncurrent_days is None:
            return None
        return midnight_after(since_ms + self.noncurrent_days * DAY_MS)

    def abort_ms(self, initiated_ms: int) -> int | None:
        """When a multipart upload falls due that is still in progress."""
        if self.abort_days is None:
            return None
        return midnight_after(initiated_ms + self.abort_days * DAY_MS)


class Rules(tuple[LifecycleRule, ...]):
    """Those of one bucket, as they were written.

    Apply asks them for each write, and hundreds of writes share an entry: to ask each of a thousand rules cost an
    election. So they are sorted once, into sets of rules (``sos.catalog.schema.rule_index``).
    """

    def covering(self, key: str, size_bytes: int, tags: tuple[tuple[str, str], ...]) -> RuleSet:
        """Those for which ``LifecycleRule.covers`` holds."""
        prefixes, sizes, needs = self._filters
        return prefixes.around(_utf8(key)) & sizes.around(size_bytes) & needs.met_by(tags)

    @cached_property
    def _filters(self) -> tuple[Spans[bytes], Spans[float], Needs]:
        prefixes = [_utf8(rule.prefix or "") for rule in self]
        return (
            Spans([(prefix, prefix + b"\xff") for prefix in prefixes]),  # no UTF-8 has that byte
            Spans([_sizes(rule) for rule in self]),
            Needs([rule.tags for rule in self]),
        )

    @cached_property
    def by_days(self) -> Ranking:
        return Ranking([rule.days for rule in self])

    @cached_property
    def by_date(self) -> Ranking:
        return Ranking([rule.date_ms if rule.days is None else None for rule in self])

    @cached_property
    def by_abort_days(self) -> Ranking:
        return Ranking([rule.abort_days for rule in self])


def _utf8(name: str) -> bytes:
    return name.encode(errors="surrogatepass")


def _sizes(rule: LifecycleRule) -> tuple[float, float]:
    """The least that it covers, and the least above; none if it is not in force."""
    low = 0 if rule.larger_than is None else rule.larger_than + 1
    high = inf if rule.smaller_than is None else rule.smaller_than
    return (low, high) if rule.is_enabled else (0, 0)


NO_RULES: Final = Rules()


def midnight_after(time_ms: int) -> int:
    """The first midnight UTC later than ``time_ms``, but none later than a header can say."""
    return min((time_ms // DAY_MS + 1) * DAY_MS, _LAST_MIDNIGHT_MS)


def is_due(when_ms: int | None, now_ms: int) -> bool:
    """Whether the time has come."""
    return when_ms is not None and when_ms <= now_ms


def first_expiry(rules: Rules, key: str, record: ObjectRecord) -> Expiry | None:
    """When a current version goes; of several rules the earliest counts (UG: lifecycle-conflicts)."""
    if not rules:
        return None
    covering = rules.covering(key, record.size_bytes, record.tags)
    places = rules.by_days.candidates(covering) + rules.by_date.candidates(covering)
    return _first(
        (rules[at].expiry_ms(record.modified_ms), rules[at].name) for at in sorted(places)
    )


def first_abort(rules: Rules, key: str, initiated_ms: int) -> Expiry | None:
    """When a multipart upload into ``key`` goes that is still in progress."""
    places = rules.by_abort_days.candidates(rules.covering(key, 0, ()))
    return _first((rules[at].abort_ms(initiated_ms), rules[at].name) for at in places)


def _first(found: Iterable[tuple[int | None, str]]) -> Expiry | None:
    due = [Expiry(when_ms, name) for when_ms, name in found if when_ms is not None]
    return min(due, key=lambda one: one.when_ms, default=None)


# --- as the bucket's setting keeps them ---------------------------------------------------------------
def pack_rules(rules: Sequence[LifecycleRule]) -> bytes:
    """The stored document."""
    return pack((_VERSION, [_fields(rule) for rule in rules]))


def _fields(rule: LifecycleRule) -> tuple[object, ...]:
    return (
        rule.name,
        rule.is_enabled,
        rule.form.value,
        rule.prefix,
        rule.tags,
        rule.larger_than,
        rule.smaller_than,
        rule.days,
        rule.date_ms,
        rule.removes_markers,
        rule.noncurrent_days,
        rule.newer_noncurrent,
        rule.abort_days,
    )


class _Kept:
    """The rules that were used last, bounded by their memory: a thousand take 12 ms to read, and every write asks."""

    def __init__(self) -> None:
        self._rules: OrderedDict[bytes, Rules] = OrderedDict()
        self._size_bytes = 0

    def get(self, data: bytes) -> Rules:
        rules = self._rules.get(data)
        if rules is not None:
            self._rules.move_to_end(data)
            return rules
        rules = self._rules[data] = _read_rules(data)
        self._size_bytes += _memory_bytes(data, rules)
        while self._size_bytes > _KEPT_BYTES_MAX:
            self._size_bytes -= _memory_bytes(*self._rules.popitem(last=False))
        return rules


def _memory_bytes(data: bytes, rules: Rules) -> int:
    """Rather more than they take once they are sorted; measured with tracemalloc."""
    return 3000 + 7 * len(data) + sum(1100 + 200 * len(rule.tags) for rule in rules)


_kept: Final = _Kept()


def unpack_rules(data: bytes) -> Rules:
    """Rules from ``pack_rules``. None, for other bytes: apply reads them, and may not fail."""
    return _kept.get(data)


def _read_rules(data: bytes) -> Rules:
    try:
        version, rules = items(unpack(data))
        if version != _VERSION:
            return NO_RULES
        return Rules(_rule(items(rule)) for rule in items(rules))
    except ValueError:
        return NO_RULES


def _rule(fields: list[object]) -> LifecycleRule:
    name, is_enabled, form, prefix, tags, larger, smaller, *actions = fields
    days, date_ms, markers, noncurrent_days, newer, abort_days = actions
    return LifecycleRule(
        name=text(name),
        is_enabled=flag(is_enabled),
        form=FilterForm(number(form)),
        prefix=None if prefix is None else text(prefix),
        tags=tags_from(tags),
        larger_than=_number_or_none(larger),
        smaller_than=_number_or_none(smaller),
        days=_number_or_none(days),
        date_ms=_number_or_none(date_ms),
        removes_markers=None if markers is None else flag(markers),
        noncurrent_days=_number_or_none(noncurrent_days),
        newer_noncurrent=_number_or_none(newer),
        abort_days=_number_or_none(abort_days),
    )


def _number_or_none(value: object) -> int | None:
    return None if value is None else number(value)
