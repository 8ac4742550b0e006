"""Reads the lifecycle rules in a store's reply. The store has validated them. Pure."""

from typing import Final

from sos.base.errors import SosError
from sos.base.reporting.log_text import printable
from sos.shared.dates import parse_iso_ms
from sos.shared.lifecycle_rule import FilterForm, LifecycleRule
from sos.tools.transfer.s3_replies import Reply, XmlElement

# The elements that a ``LifecycleRule`` holds. Writing the rules back would drop any other.
_ELEMENTS: Final = frozenset(
    {
        *("Rule", "ID", "Status", "Filter", "And", "Prefix", "Tag", "Key", "Value"),
        *("ObjectSizeGreaterThan", "ObjectSizeLessThan"),
        *("Expiration", "Days", "Date", "ExpiredObjectDeleteMarker"),
        *("NoncurrentVersionExpiration", "NoncurrentDays", "NewerNoncurrentVersions"),
        *("AbortIncompleteMultipartUpload", "DaysAfterInitiation"),
    }
)


def rules_in(reply: Reply) -> dict[str, LifecycleRule]:
    """Return the rules by name. Raises: SosError for a rule that SOS could not write back."""
    top = reply.xml("LifecycleConfiguration")
    try:
        if unknown := [node.tag for node in top.iterdescendants() if node.tag not in _ELEMENTS]:
            raise ValueError(f"SOS does not support <{unknown[0]}>")
        rules = {rule.name: rule for rule in map(_read_rule, top)}
        if "" in rules or len(rules) < len(top):
            raise ValueError("a rule has no ID of its own")
    except ValueError as error:
        raise SosError(
            f"cannot read the lifecycle rules: {printable(str(error))}; use an S3 client instead"
        ) from error
    return rules


def _read_rule(rule: XmlElement) -> LifecycleRule:
    def number(name: str) -> int | None:
        text = rule.findtext(f".//{name}")
        return None if text is None else int(text)

    date = rule.findtext("Expiration/Date")
    date_ms = None if date is None else parse_iso_ms(date)
    if date is not None and date_ms is None:
        raise ValueError("a <Date> is not valid")
    marker = rule.findtext("Expiration/ExpiredObjectDeleteMarker")
    noncurrent_days = number("NoncurrentDays")
    newer_noncurrent = number("NewerNoncurrentVersions") or None
    tags = ((tag.findtext("Key", ""), tag.findtext("Value", "")) for tag in rule.iter("Tag"))
    return LifecycleRule(
        name=rule.findtext("ID", ""),
        is_enabled=rule.findtext("Status") == "Enabled",
        form=_filter_form(rule),
        prefix=rule.findtext("Prefix", rule.findtext("Filter//Prefix")),
        tags=tuple(tags),
        larger_than=number("ObjectSizeGreaterThan"),
        smaller_than=number("ObjectSizeLessThan"),
        days=number("Days"),
        date_ms=date_ms,
        removes_markers=None if marker is None else marker == "true",
        # A rule that only counts versions has an age of 0 days, which the document omits.
        noncurrent_days=(noncurrent_days or 0) if newer_noncurrent else noncurrent_days,
        newer_noncurrent=newer_noncurrent,
        abort_days=number("DaysAfterInitiation"),
    )


def _filter_form(rule: XmlElement) -> FilterForm:
    if rule.find("Prefix") is not None:
        return FilterForm.PREFIX
    if rule.find("Filter/And") is not None:
        return FilterForm.AND
    return FilterForm.EMPTY if rule.find("Filter/*") is None else FilterForm.PLAIN
