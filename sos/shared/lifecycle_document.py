"""Renders lifecycle rules in the format of PutBucketLifecycleConfiguration. Pure."""

from collections.abc import Iterable, Mapping
from typing import Final

from sos.shared.dates import format_iso
from sos.shared.lifecycle_rule import FilterForm, LifecycleRule
from sos.shared.xml_text import document, element

PAUSED_HEADER: Final = "x-sos-lifecycle-paused"  # "bucket" or "cluster", only during a pause.


def render_lifecycle(rules: Iterable[LifecycleRule]) -> bytes:
    """Render a ``LifecycleConfiguration``."""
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
                "NoncurrentDays": rule.noncurrent_days or None,  # 0: the rule only counts versions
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
