"""The lifecycle configuration document, and the response headers that name a rule. Pure.

The format is that of PutBucketLifecycleConfiguration in the S3 API.
``catalog.schema.buckets.lifecycle`` evaluates the rules. SOS never moves objects to another storage
class, so it refuses transition rules.
"""

import hashlib
from base64 import b64encode
from collections.abc import Mapping
from copy import replace
from typing import Final
from urllib.parse import quote

from sos.catalog.schema.buckets.lifecycle import Rules, pack_rules
from sos.catalog.schema.model import Expiry
from sos.s3.documents.tagging import OBJECT_TAGS_MAX, check_tags
from sos.s3.errors import (
    FeatureNotImplemented,
    InvalidArgument,
    InvalidRequest,
    MalformedXML,
    S3Error,
)
from sos.s3.protocol.xml import (
    XmlNode,
    child_named,
    child_texts,
    children_named,
    local_name,
    malformed,
    parse_document,
)
from sos.shared.dates import format_http_date, parse_iso_ms
from sos.shared.lifecycle_rule import DAY_MS, FilterForm, LifecycleRule

RULES_MAX: Final = 1000
MINIMUM_HEADER: Final = "x-amz-transition-default-minimum-object-size"
MINIMUM: Final = "all_storage_classes_128K"  # AWS's default; it affects only transitions
_ID_CHARS_MAX: Final = 255
_NEWER_MAX: Final = 100
_NUMBER_MAX: Final = (1 << 31) - 1
_SIZE_MAX: Final = 50 * 1000**4
_MINIO_HINT: Final = "SOS accepts this document with --s3-compat minio."


# --- parsing --------------------------------------------------------------------------------------
def parse_lifecycle(data: bytes, *, minio_compat: bool = False) -> Rules:
    """Parse a ``LifecycleConfiguration``.

    ``minio_compat`` also accepts rules that MinIO's SDKs write and AWS refuses.

    Raises: MalformedXML, InvalidArgument, InvalidRequest, NotImplemented.
    """
    top = parse_document(data, "LifecycleConfiguration")
    nodes = list(children_named(top, "Rule"))
    if len(nodes) > RULES_MAX:
        raise malformed(top, f"has more than {RULES_MAX} <Rule> elements")
    try:
        return _parse_rules(nodes, minio_compat)
    except (MalformedXML, InvalidArgument, InvalidRequest) as error:
        if minio_compat or not _is_valid_for_minio(nodes):
            raise
        raise type(error)(message=f"{error.message}. {_MINIO_HINT}") from error


def _is_valid_for_minio(nodes: list[XmlNode]) -> bool:
    try:
        _parse_rules(nodes, minio_compat=True)
    except S3Error:
        return False
    return True


def _parse_rules(nodes: list[XmlNode], minio_compat: bool) -> Rules:
    rules = [_parse_rule(node, minio_compat) for node in nodes]
    names = {rule.name for rule in rules if rule.name}
    if len(names) < sum(bool(rule.name) for rule in rules):
        raise InvalidArgument(
            message="Rule ID must be unique. Found same ID for more than one rule"
        )
    return Rules(_named(rule, at) for at, rule in enumerate(rules))


def _named(rule: LifecycleRule, at: int) -> LifecycleRule:
    """Give a rule without an ID one that no client would choose (S3 API, LifecycleRule)."""
    if rule.name:
        return rule
    digest = hashlib.sha256(at.to_bytes(2, "big") + pack_rules((rule,))).digest()
    return replace(rule, name=b64encode(digest).decode().rstrip("="))


def _parse_rule(node: XmlNode, minio_compat: bool) -> LifecycleRule:
    fields = child_texts(node)
    name = fields.get("ID", "")
    if len(name) > _ID_CHARS_MAX:
        raise InvalidArgument(message="ID length should not exceed allowed limit of 255")
    rule = LifecycleRule(name=name, is_enabled=fields["Status"] == "Enabled")
    rule = _with_filter(rule, node, minio_compat)
    rule = _with_expiration(rule, child_named(node, "Expiration"))
    rule = _with_noncurrent(rule, child_named(node, "NoncurrentVersionExpiration"), minio_compat)
    abort = child_named(node, "AbortIncompleteMultipartUpload")
    if abort is not None:
        rule = replace(rule, abort_days=_positive(abort, "DaysAfterInitiation"))
    _check_actions(rule)
    return rule


def _check_actions(rule: LifecycleRule) -> None:
    """Check that the rule has an action, and that its actions are valid with its filter."""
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


def _with_filter(rule: LifecycleRule, parent: XmlNode, minio_compat: bool) -> LifecycleRule:
    """Add the rule's ``Filter``, or the legacy ``Prefix`` that stands in its place."""
    node = child_named(parent, "Filter")
    prefix = child_texts(parent).get("Prefix")
    if node is None and prefix is None:
        if not minio_compat:
            raise malformed(parent, "needs a <Filter>; an empty <Filter/> selects every object")
        return replace(rule, prefix="")  # minio-py cannot read an empty Filter back
    if node is None:
        return replace(rule, form=FilterForm.PREFIX, prefix=prefix)
    if prefix is not None:
        # minio-go writes a Filter without a condition beside the Prefix.
        if not minio_compat or child_texts(node) not in ({}, {"Prefix": ""}):
            raise malformed(parent, "has both <Filter> and <Prefix>; move <Prefix> into <Filter>")
        return replace(rule, form=FilterForm.PREFIX, prefix=prefix)
    if len(node) == 0:
        return replace(rule, form=FilterForm.EMPTY)
    if len(node) > 1:
        raise malformed(node, "has several conditions; put them all into one <And>")
    joined = child_named(node, "And")
    if joined is None:
        return _with_conditions(rule, node, minio_compat)
    if len(joined) == 0:
        raise malformed(joined, "needs at least one condition")
    return _with_conditions(replace(rule, form=FilterForm.AND), joined, minio_compat)


def _with_conditions(rule: LifecycleRule, node: XmlNode, minio_compat: bool) -> LifecycleRule:
    tags = []
    for tag in children_named(node, "Tag"):
        fields = child_texts(tag)
        if "Value" not in fields and not minio_compat:
            raise malformed(tag, "needs a <Value> element")
        tags.append((fields["Key"], fields.get("Value", "")))
    larger = _size(node, "ObjectSizeGreaterThan")
    smaller = _size(node, "ObjectSizeLessThan")
    if larger is not None and smaller is not None and smaller <= larger + 1:
        raise InvalidRequest(
            message="'ObjectSizeLessThan' has to be a value greater than 'ObjectSizeGreaterThan'."
        )
    return replace(
        rule,
        prefix=child_texts(node).get("Prefix"),
        tags=check_tags(tags, OBJECT_TAGS_MAX),
        larger_than=larger,
        smaller_than=smaller,
    )


def _with_expiration(rule: LifecycleRule, node: XmlNode | None) -> LifecycleRule:
    if node is None:
        return rule
    fields = child_texts(node)
    marker = fields.get("ExpiredObjectDeleteMarker")
    date = fields.get("Date")
    days = _positive(node, "Days")
    if sum(field is not None for field in (marker, date, days)) != 1:
        raise malformed(node, "needs exactly one of <Days>, <Date> and <ExpiredObjectDeleteMarker>")
    if marker is not None:
        return replace(rule, removes_markers=marker == "true")
    return replace(rule, days=days, date_ms=None if date is None else _midnight(date))


def _with_noncurrent(
    rule: LifecycleRule, node: XmlNode | None, minio_compat: bool
) -> LifecycleRule:
    if node is None:
        return rule
    days = _positive(node, "NoncurrentDays")
    keeps_none = minio_compat and _number(node, "NewerNoncurrentVersions", _NUMBER_MAX) == 0
    newer = None if keeps_none else _positive(node, "NewerNoncurrentVersions")
    if days is None:
        if newer is None or not minio_compat:
            raise malformed(node, "needs a <NoncurrentDays> element")
        days = 0  # versions beyond the count expire at the next midnight
    if newer is not None:
        if newer > _NEWER_MAX:
            raise InvalidArgument(message=f"'NewerNoncurrentVersions' must be at most {_NEWER_MAX}")
        if rule.form is FilterForm.PREFIX and not minio_compat:
            raise InvalidRequest(message="'NewerNoncurrentVersions' needs a Filter element")
    return replace(rule, noncurrent_days=days, newer_noncurrent=newer)


def _midnight(text: str) -> int:
    """Parse a date that must be midnight UTC. Raises: InvalidArgument."""
    time_ms = parse_iso_ms(text)
    assert time_ms is not None, "the schema checks dates"
    if time_ms % DAY_MS:
        raise InvalidArgument(message="'Date' must be at midnight GMT")
    return time_ms


def _number(parent: XmlNode, name: str, number_max: int) -> int | None:
    """Return the number in the child ``name``, or None if it is absent. Raises: MalformedXML."""
    node = child_named(parent, name)
    if node is None:
        return None
    digits = node.text or ""
    if len(digits) > 15 or int(digits) > number_max:
        raise malformed(node, f"is out of range; the maximum is {number_max}")
    return int(digits)


def _size(parent: XmlNode, name: str) -> int | None:
    """Return the size in the child ``name``, or None if it is absent. Raises: MalformedXML."""
    size_bytes = _number(parent, name, _SIZE_MAX)
    if size_bytes is not None and size_bytes < 0:
        raise malformed(parent, f"has a negative <{name}>")
    return size_bytes


def _positive(action: XmlNode, name: str) -> int | None:
    """Like ``_number``, but require at least 1. Raises: MalformedXML, InvalidArgument."""
    number = _number(action, name, _NUMBER_MAX)
    if number is not None and number < 1:
        raise InvalidArgument(
            message=f"'{name}' for {local_name(action)} action must be a positive integer"
        )
    return number


def check_lifecycle_headers(headers: Mapping[str, str]) -> None:
    """Refuse a minimum size for transitions other than AWS's default. Raises: NotImplemented."""
    if headers.get(MINIMUM_HEADER, MINIMUM) != MINIMUM:
        raise FeatureNotImplemented(MINIMUM_HEADER)


# --- rendering ------------------------------------------------------------------------------------


def expiration_headers(expiry: Expiry | None) -> list[tuple[str, str]]:
    """Return the ``x-amz-expiration`` header if a rule will expire the object."""
    if expiry is None:
        return []
    date = format_http_date(expiry.when_ms // 1000)
    rule = quote(expiry.rule, safe="")
    return [("x-amz-expiration", f'expiry-date="{date}", rule-id="{rule}"')]


def abort_headers(expiry: Expiry | None) -> list[tuple[str, str]]:
    """Return the ``x-amz-abort-*`` headers if a rule will abort the upload."""
    if expiry is None:
        return []
    date = format_http_date(expiry.when_ms // 1000)
    rule = quote(expiry.rule, safe="")
    return [("x-amz-abort-date", date), ("x-amz-abort-rule-id", rule)]
