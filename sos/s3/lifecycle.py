"""Lifecycle rules as clients write and read them: the document of a bucket, and headers that name a rule. Pure.

Source: s3.md 1.3, 11 (S3 API: PutBucketLifecycleConfiguration; UG: intro-lifecycle-rules). What the rules mean stands in
``sos.catalog.lifecycle``. Objects are never moved to another storage class, so such rules are refused.
"""

from __future__ import annotations

import hashlib
from base64 import b64encode
from dataclasses import replace
from typing import TYPE_CHECKING, Final
from urllib.parse import quote

from sos.catalog.lifecycle import DAY_MS, FilterForm, LifecycleRule, Rules, pack_rules
from sos.s3.dates import format_http_date, format_iso, parse_iso_ms
from sos.s3.errors import (
    FeatureNotImplemented,
    InvalidArgument,
    InvalidRequest,
    MalformedXML,
)
from sos.s3.tagging import OBJECT_TAGS_MAX, check_tags
from sos.s3.xml import document, element, local_name, parse_document

if TYPE_CHECKING:
    from collections.abc import Mapping

    from sos.catalog.model import Expiry
    from sos.s3.xml import XmlNode

RULES_MAX: Final = 1000
MINIMUM_HEADER: Final = "x-amz-transition-default-minimum-object-size"
MINIMUM: Final = "all_storage_classes_128K"  # AWS's default; it is about transitions only
_ID_CHARS_MAX: Final = 255
_NEWER_MAX: Final = 100
_NUMBER_MAX: Final = (1 << 31) - 1
_SIZE_MAX: Final = 50 * 1000**4
_TRANSITIONS: Final = frozenset({"Transition", "NoncurrentVersionTransition"})
_FILTERS: Final = frozenset({"Prefix", "Tag", "ObjectSizeGreaterThan", "ObjectSizeLessThan"})


# --- the document of a client -------------------------------------------------------------------------
def parse_lifecycle(data: bytes) -> Rules:
    """The rules of a ``LifecycleConfiguration``. Raises: MalformedXML, InvalidArgument, InvalidRequest, NotImplemented."""
    nodes = [
        node
        for node in parse_document(data, "LifecycleConfiguration")
        if local_name(node) == "Rule"
    ]
    if not 1 <= len(nodes) <= RULES_MAX:
        raise MalformedXML()
    rules = [_parse_rule(node) for node in nodes]
    names = {rule.name for rule in rules if rule.name}
    if len(names) < sum(bool(rule.name) for rule in rules):
        raise InvalidArgument(
            message="Rule ID must be unique. Found same ID for more than one rule"
        )
    return Rules(_named(rule, at) for at, rule in enumerate(rules))


def _named(rule: LifecycleRule, at: int) -> LifecycleRule:
    """A rule without an ID gets one that no client would choose (S3 API: LifecycleRule)."""
    if rule.name:
        return rule
    digest = hashlib.sha256(at.to_bytes(2, "big") + pack_rules((rule,))).digest()
    return replace(rule, name=b64encode(digest).decode().rstrip("="))


def _children(node: XmlNode) -> dict[str, list[XmlNode]]:
    found: dict[str, list[XmlNode]] = {}
    for child in node:
        found.setdefault(local_name(child), []).append(child)
    return found


def _one(found: Mapping[str, list[XmlNode]], name: str) -> XmlNode | None:
    """The only element of this name. Raises: MalformedXML."""
    nodes = found.get(name, [])
    if len(nodes) > 1:
        raise MalformedXML()
    return nodes[0] if nodes else None


def _text(found: Mapping[str, list[XmlNode]], name: str) -> str | None:
    node = _one(found, name)
    return None if node is None else (node.text or "")


def _parse_rule(node: XmlNode) -> LifecycleRule:
    found = _children(node)
    for name in found:
        if name in _TRANSITIONS:
            raise FeatureNotImplemented(name, "Transitions to other storage classes")
    name, status = (_text(found, "ID") or ""), _text(found, "Status")
    if len(name) > _ID_CHARS_MAX:
        raise InvalidArgument(message="ID length should not exceed allowed limit of 255")
    if status not in ("Enabled", "Disabled"):
        raise MalformedXML()
    rule = _with_filter(LifecycleRule(name=name, is_enabled=status == "Enabled"), found)
    rule = _with_expiration(rule, _one(found, "Expiration"))
    rule = _with_noncurrent(rule, _one(found, "NoncurrentVersionExpiration"))
    abort = _one(found, "AbortIncompleteMultipartUpload")
    if abort is not None:
        days = _positive(_children(abort), "DaysAfterInitiation", "AbortIncompleteMultipartUpload")
        if days is None:
            raise MalformedXML()
        rule = replace(rule, abort_days=days)
    _check_actions(rule)
    return rule


def _check_actions(rule: LifecycleRule) -> None:
    """Which actions there are, and go with which filter (UG: intro-lifecycle-rules)."""
    actions = (rule.days, rule.date_ms, rule.removes_markers, rule.noncurrent_days, rule.abort_days)
    if all(action is None for action in actions):
        raise InvalidRequest(message="At least one action needs to be specified in a rule")
    has_size = rule.larger_than is not None or rule.smaller_than is not None
    for action, name in (
        (rule.abort_days, "AbortIncompleteMultipartUpload"),
        (rule.removes_markers, "ExpiredObjectDeleteMarker"),
    ):
        if action is not None and (rule.tags or has_size):
            what = "Tags" if rule.tags else "object size"
            raise InvalidRequest(message=f"{name} cannot be specified with {what}.")


def _with_filter(rule: LifecycleRule, found: Mapping[str, list[XmlNode]]) -> LifecycleRule:
    """Either a ``Filter``, or the ``Prefix`` of the first version of this document."""
    node, prefix = _one(found, "Filter"), _text(found, "Prefix")
    if (node is None) == (prefix is None):
        raise MalformedXML()
    if node is None:
        return replace(rule, form=FilterForm.PREFIX, prefix=prefix)
    conditions = _children(node)
    joined = _one(conditions, "And")
    if joined is not None:
        if len(conditions) > 1:
            raise MalformedXML()
        return _with_conditions(replace(rule, form=FilterForm.AND), _children(joined))
    if not conditions:
        return replace(rule, form=FilterForm.EMPTY)
    if len(conditions) > 1 or len(next(iter(conditions.values()))) > 1:
        raise MalformedXML()
    return _with_conditions(rule, conditions)


def _with_conditions(rule: LifecycleRule, conditions: Mapping[str, list[XmlNode]]) -> LifecycleRule:
    if not conditions or not _FILTERS.issuperset(conditions):
        raise MalformedXML()
    tags = []
    for node in conditions.get("Tag", []):
        tag = _children(node)
        key, value = _text(tag, "Key"), _text(tag, "Value")
        if key is None or value is None:
            raise MalformedXML()
        tags.append((key, value))
    larger = _number(_text(conditions, "ObjectSizeGreaterThan"), _SIZE_MAX)
    smaller = _number(_text(conditions, "ObjectSizeLessThan"), _SIZE_MAX)
    if min(larger or 0, smaller or 0) < 0:
        raise MalformedXML()
    if larger is not None and smaller is not None and smaller <= larger + 1:
        raise InvalidRequest(
            message="'ObjectSizeLessThan' has to be a value greater than 'ObjectSizeGreaterThan'."
        )
    return replace(
        rule,
        prefix=_text(conditions, "Prefix"),
        tags=check_tags(tags, OBJECT_TAGS_MAX),
        larger_than=larger,
        smaller_than=smaller,
    )


def _with_expiration(rule: LifecycleRule, node: XmlNode | None) -> LifecycleRule:
    if node is None:
        return rule
    found = _children(node)
    marker, date = _text(found, "ExpiredObjectDeleteMarker"), _text(found, "Date")
    days = _positive(found, "Days", "Expiration")
    if sum(one is not None for one in (marker, date, days)) != 1:
        raise MalformedXML()
    if marker is not None:
        if marker.strip() not in ("true", "false"):
            raise MalformedXML()
        return replace(rule, removes_markers=marker.strip() == "true")
    return replace(rule, days=days, date_ms=None if date is None else _midnight(date))


def _with_noncurrent(rule: LifecycleRule, node: XmlNode | None) -> LifecycleRule:
    if node is None:
        return rule
    found = _children(node)
    days = _positive(found, "NoncurrentDays", "NoncurrentVersionExpiration")
    newer = _positive(found, "NewerNoncurrentVersions", "NoncurrentVersionExpiration")
    if days is None:
        raise MalformedXML()
    if newer is not None:
        if newer > _NEWER_MAX:
            raise InvalidArgument(message=f"'NewerNoncurrentVersions' must be at most {_NEWER_MAX}")
        if rule.form is FilterForm.PREFIX:
            raise InvalidRequest(message="'NewerNoncurrentVersions' needs a Filter element")
    return replace(rule, noncurrent_days=days, newer_noncurrent=newer)


def _midnight(text: str) -> int:
    """Raises: MalformedXML, InvalidArgument."""
    time_ms = parse_iso_ms(text.strip())
    if time_ms is None or time_ms < 0:
        raise MalformedXML()
    if time_ms % DAY_MS:
        raise InvalidArgument(message="'Date' must be at midnight GMT")
    return time_ms


def _number(text: str | None, number_max: int) -> int | None:
    """Raises: MalformedXML."""
    if text is None:
        return None
    digits = text.strip()
    if not digits.removeprefix("-").isascii() or not digits.removeprefix("-").isdigit():
        raise MalformedXML()
    if len(digits) > 15 or int(digits) > number_max:
        raise MalformedXML()
    return int(digits)


def _positive(found: Mapping[str, list[XmlNode]], name: str, action: str) -> int | None:
    """Raises: MalformedXML, InvalidArgument."""
    number = _number(_text(found, name), _NUMBER_MAX)
    if number is not None and number < 1:
        raise InvalidArgument(message=f"'{name}' for {action} action must be a positive integer")
    return number


def check_lifecycle_headers(headers: Mapping[str, str]) -> None:
    """Raises: NotImplemented, for a smallest size of what is moved other than AWS's default."""
    if headers.get(MINIMUM_HEADER, MINIMUM) != MINIMUM:
        raise FeatureNotImplemented(MINIMUM_HEADER)


# --- what clients read --------------------------------------------------------------------------------
def render_lifecycle(rules: Rules) -> bytes:
    """``LifecycleConfiguration``."""
    return document("LifecycleConfiguration", *map(_render_rule, rules))


def _render_rule(rule: LifecycleRule) -> str:
    status = "Enabled" if rule.is_enabled else "Disabled"
    parts = [element("ID", rule.name), _render_filter(rule), element("Status", status)]
    date = None if rule.date_ms is None else format_iso(rule.date_ms // 1000)
    marker = None if rule.removes_markers is None else str(rule.removes_markers).lower()
    for name, fields in (
        ("Expiration", {"Days": rule.days, "Date": date, "ExpiredObjectDeleteMarker": marker}),
        (
            "NoncurrentVersionExpiration",
            {
                "NewerNoncurrentVersions": rule.newer_noncurrent,
                "NoncurrentDays": rule.noncurrent_days,
            },
        ),
        ("AbortIncompleteMultipartUpload", {"DaysAfterInitiation": rule.abort_days}),
    ):
        content = _elements(fields)
        if content:
            parts.append(f"<{name}>{content}</{name}>")
    return f"<Rule>{''.join(parts)}</Rule>"


def _elements(fields: Mapping[str, int | str | None]) -> str:
    return "".join(
        [element(name, str(value)) for name, value in fields.items() if value is not None]
    )


def _render_filter(rule: LifecycleRule) -> str:
    if rule.form is FilterForm.PREFIX:
        return element("Prefix", rule.prefix or "")
    tags = [
        f"<Tag>{element('Key', key)}{element('Value', value)}</Tag>" for key, value in rule.tags
    ]
    sizes = {"ObjectSizeGreaterThan": rule.larger_than, "ObjectSizeLessThan": rule.smaller_than}
    content = _elements({"Prefix": rule.prefix}) + "".join(tags) + _elements(sizes)
    if rule.form is FilterForm.AND:
        content = f"<And>{content}</And>"
    return f"<Filter>{content}</Filter>"


def expiration_headers(expiry: Expiry | None) -> list[tuple[str, str]]:
    """Of an object that a rule lets go."""
    if expiry is None:
        return []
    date, rule = format_http_date(expiry.when_ms // 1000), quote(expiry.rule, safe="")
    return [("x-amz-expiration", f'expiry-date="{date}", rule-id="{rule}"')]


def abort_headers(expiry: Expiry | None) -> list[tuple[str, str]]:
    """The same of an upload in progress (S3 API: CreateMultipartUpload)."""
    if expiry is None:
        return []
    date, rule = format_http_date(expiry.when_ms // 1000), quote(expiry.rule, safe="")
    return [("x-amz-abort-date", date), ("x-amz-abort-rule-id", rule)]
