"""A bucket's lifecycle rules, and the times at which they expire versions and uploads. Pure.

Apply, the lifecycle scan and S3 responses all use this module. Everything expires at midnight UTC.
An age in days is added to the start time and rounded up to the next midnight, so nothing expires
early (S3 User Guide, Lifecycle configuration elements).
"""

from collections import OrderedDict
from collections.abc import Iterable, Sequence
from contextlib import suppress
from functools import cached_property
from math import inf
from typing import Final

from sos.base.limits import MIB
from sos.base.packing import pack, unpack
from sos.catalog.schema.buckets.rule_index import Needs, Ranking, RuleSet, Spans
from sos.catalog.schema.fields import Codec, flag, items, number, refuse, tags_from, text
from sos.catalog.schema.later_fields import document_codec
from sos.catalog.schema.model import Expiry, ObjectRecord
from sos.shared.lifecycle_rule import FilterForm, LifecycleRule

_VERSION: Final = 1
# Enough for 100 buckets with 1,000 plain rules, or 2,000 with 50.
_KEPT_BYTES_MAX: Final = 128 * MIB


class Rules(tuple[LifecycleRule, ...]):
    """The lifecycle rules of one bucket, in their original order.

    Apply evaluates them for each of the hundreds of writes in an entry. Testing 1,000 rules one by
    one could outlast an election timeout, so they are indexed once
    (``sos.catalog.schema.buckets.rule_index``).
    """

    def covering(self, key: str, size_bytes: int, tags: tuple[tuple[str, str], ...]) -> RuleSet:
        """Return the set of rules for which ``LifecycleRule.covers`` holds."""
        prefixes, sizes, needs = self._filters
        return prefixes.around(_utf8(key)) & sizes.around(size_bytes) & needs.met_by(tags)

    @cached_property
    def _filters(self) -> tuple[Spans[bytes], Spans[float], Needs]:
        prefixes = [_utf8(rule.prefix or "") for rule in self]
        return (
            # 0xFF never occurs in UTF-8.
            Spans([(prefix, prefix + b"\xff") for prefix in prefixes]),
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
    """Return the half-open range of sizes that a rule covers. It is empty for a disabled rule."""
    low = 0 if rule.larger_than is None else rule.larger_than + 1
    high = inf if rule.smaller_than is None else rule.smaller_than
    return (low, high) if rule.is_enabled else (0, 0)


NO_RULES: Final = Rules()


def is_due(when_ms: int | None, now_ms: int) -> bool:
    """Return whether the due time has been reached."""
    return when_ms is not None and when_ms <= now_ms


def first_expiry(rules: Rules, key: str, record: ObjectRecord) -> Expiry | None:
    """Return when a current version expires. If several rules match, the earliest time wins."""
    if not rules:
        return None
    covering = rules.covering(key, record.size_bytes, record.tags)
    places = rules.by_days.candidates(covering) + rules.by_date.candidates(covering)
    return _first(
        (rules[at].expiry_ms(record.modified_ms), rules[at].name) for at in sorted(places)
    )


def first_abort(rules: Rules, key: str, initiated_ms: int) -> Expiry | None:
    """Return when an incomplete multipart upload to ``key`` is aborted."""
    places = rules.by_abort_days.candidates(rules.covering(key, 0, ()))
    return _first((rules[at].abort_ms(initiated_ms), rules[at].name) for at in places)


def _first(found: Iterable[tuple[int | None, str]]) -> Expiry | None:
    due = [Expiry(when_ms, name) for when_ms, name in found if when_ms is not None]
    return min(due, key=lambda expiry: expiry.when_ms, default=None)


# --- stored form ----------------------------------------------------------------------------------
def pack_rules(rules: Sequence[LifecycleRule]) -> bytes:
    """Return the stored form of the rules."""
    assert _RULES.encode is not None
    return pack(_RULES.encode(rules))


def _base_form(rules: Sequence[LifecycleRule]) -> object:
    return (_VERSION, [_fields(rule) for rule in rules])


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


class _RuleCache:
    """An LRU cache of parsed rules, bounded by memory. Parsing 1,000 rules takes 12 ms.

    The apply thread and the loop share it, so its only state is a dictionary with atomic calls.
    """

    def __init__(self) -> None:
        self._parsed: OrderedDict[bytes, tuple[Rules, int]] = OrderedDict()  # With their sizes.

    def get(self, data: bytes) -> Rules:
        with suppress(KeyError):
            self._parsed.move_to_end(data)
            return self._parsed[data][0]
        rules = _read_rules(data)
        self._parsed[data] = rules, _memory_bytes(data, rules)
        total_bytes = sum(size_bytes for _, size_bytes in list(self._parsed.values()))
        with suppress(KeyError):  # The other thread has evicted the rest.
            while total_bytes > _KEPT_BYTES_MAX:
                _, (_, size_bytes) = self._parsed.popitem(last=False)
                total_bytes -= size_bytes
        return rules


def _memory_bytes(data: bytes, rules: Rules) -> int:
    """Return an upper estimate of the memory that the indexed rules take."""
    return 3000 + 7 * len(data) + sum(1100 + 200 * len(rule.tags) for rule in rules)


_kept: Final = _RuleCache()


def unpack_rules(data: bytes) -> Rules:
    """Decode the output of ``pack_rules``.

    Other bytes give no rules, because apply must not fail.
    """
    return _kept.get(data)


def _read_rules(data: bytes) -> Rules:
    try:
        return Rules(_RULES.decode(unpack(data)))
    except ValueError:
        return NO_RULES


def _from_base_form(item: object) -> tuple[LifecycleRule, ...]:
    version, rules = items(item)
    if version != _VERSION:
        raise refuse("version of lifecycle rules")
    return tuple(_rule(items(rule)) for rule in items(rules))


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


_RULES: Final = document_codec(tuple[LifecycleRule, ...], Codec(_from_base_form, _base_form))
