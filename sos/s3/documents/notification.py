"""Parses and renders a bucket's notification configuration. Pure.

Source: S3 API, PutBucketNotificationConfiguration; S3 User Guide, "Configuring event notifications
using object key name filtering".
"""

import hashlib
from copy import replace
from itertools import combinations
from typing import Final, NamedTuple

from sos.base.limits import KEY_BYTES_MAX
from sos.catalog.schema.feed.minio_rules import TAG_NAMES
from sos.catalog.schema.feed.notifications import (
    NOTIFICATION_RULES_MAX,
    Destination,
    EventName,
    NotificationRule,
    names_of_type,
    pack_notifications,
)
from sos.catalog.schema.feed.webhooks import webhook_of_arn
from sos.s3.documents.listener_records import MINIO_TYPES, check_wildcards
from sos.s3.errors import InvalidArgument
from sos.s3.protocol.xml import XmlNode, child_texts, children_named, local_name, parse_document
from sos.shared.xml_text import document, element

_ROOT: Final = "NotificationConfiguration"
_ID_CHARS_MAX: Final = 255
_TAGS_MAX: Final = 64 * NOTIFICATION_RULES_MAX
_EXCERPT_CHARS_MAX: Final = 120
_MINIO_ALIASES: Final = {f"s3:{minio}": f"s3:{aws}" for aws, minio in TAG_NAMES.items()}


class _Elements(NamedTuple):
    rule: str
    arn: str


_ELEMENTS: Final = {
    Destination.QUEUE: _Elements("QueueConfiguration", "Queue"),
    Destination.TOPIC: _Elements("TopicConfiguration", "Topic"),
    Destination.CLOUD_FUNCTION: _Elements("CloudFunctionConfiguration", "CloudFunction"),
}
_DESTINATIONS: Final = {elements.rule: destination for destination, elements in _ELEMENTS.items()}


def parse_notification(data: bytes, *, minio_compat: bool) -> tuple[NotificationRule, ...]:
    """Parse a configuration. The caller checks that its webhooks are registered.

    As in AWS, no two rules may select the same event. MinIO mode allows that for different
    webhooks. An arn:minio: rule may overlap any rule, but may not be repeated.
    Raises: MalformedXML, InvalidArgument, NotImplemented.
    """
    top = parse_document(data, _ROOT, tags_max=_TAGS_MAX)
    if len(top) > NOTIFICATION_RULES_MAX:
        message = f"A bucket can have at most {NOTIFICATION_RULES_MAX} notification configurations."
        raise InvalidArgument(_ROOT, message=message)
    rules = tuple(_parse_rule(node, minio_compat) for node in top)
    names = {rule: rule.names for rule in rules}
    for first, second in combinations(rules, 2):
        if first.minio_arn and first == second:
            # `mc event add --ignore-existing` recognizes this text.
            raise InvalidArgument(
                "Filter",
                message="An object key name filtering rule defined with overlapping prefixes,"
                " overlapping suffixes, or overlapping combinations of prefixes and suffixes for"
                " the same event types.",
            )
        if first.minio_arn or second.minio_arn:
            continue
        may_overlap = minio_compat and first.webhook != second.webhook
        if not may_overlap and names[first] & names[second] and _filters_overlap(first, second):
            raise InvalidArgument(
                "Filter",
                message="Configuration is ambiguously defined. Cannot have overlapping suffixes in"
                " two rules if the prefixes are overlapping for the same event type.",
            )
        if first.rule_id == second.rule_id:
            message = "Same ID used for multiple configurations. IDs must be unique."
            raise InvalidArgument("Id", first.rule_id, message=message)
    return rules


def _parse_rule(node: XmlNode, minio_compat: bool) -> NotificationRule:
    destination = _DESTINATIONS[local_name(node)]
    fields = child_texts(node)
    arn = fields[_ELEMENTS[destination].arn]
    webhook = webhook_of_arn(arn)
    if webhook is None:
        raise unknown_destination(arn)
    rule_id = fields.get("Id", "")
    if len(rule_id) > _ID_CHARS_MAX:
        raise InvalidArgument("Id", message=f"An ID can have at most {_ID_CHARS_MAX} characters.")
    given = [event.text or "" for event in children_named(node, "Event")]
    is_minio = arn.startswith("arn:minio:")
    if minio_compat and not is_minio:
        given = [_MINIO_ALIASES.get(event_type, event_type) for event_type in given]
    event_types = tuple(dict.fromkeys(given))
    _check_event_types(event_types, is_minio=is_minio)
    filters = _parse_filters(node)
    rule = NotificationRule(
        rule_id=rule_id,
        webhook=webhook,
        event_types=event_types,
        prefix=filters.get("prefix", ""),
        suffix=filters.get("suffix", ""),
        destination=destination,
    )
    if is_minio:
        for name, text in filters.items():
            check_wildcards(name, text)
        rule = replace(rule, minio_arn=arn)  # As in MinIO, the id may stay empty.
    elif not rule_id:
        # A generated id follows from the rule, so repeating a request stores the same document.
        generated = hashlib.blake2b(pack_notifications((rule,)), digest_size=16).hexdigest()
        rule = replace(rule, rule_id=generated)
    names = rule.names
    return replace(rule, omits_forms=EventName.PUT in names and EventName.POST not in names)


def unknown_destination(arn: str) -> InvalidArgument:
    """Return the error for an ARN that is not that of a registered webhook."""
    # The name behind the ARN of one of MinIO's queues is not evident.
    name = "NAME" if arn.endswith(":webhook") else webhook_of_arn(arn) or "NAME"
    return InvalidArgument(
        "ARN",
        arn,
        message="Unable to validate the following destination configurations:"
        f" {arn[:_EXCERPT_CHARS_MAX]} is not a registered webhook. The operator registers one with"
        f" `sos webhook create {name} URL`, which prints its ARN.",
    )


def _check_event_types(event_types: tuple[str, ...], *, is_minio: bool) -> None:
    for event_type in event_types:
        if not names_of_type(event_type) and not (is_minio and MINIO_TYPES.fullmatch(event_type)):
            groups = dict.fromkeys(f"s3:{name.partition(':')[0]}:*" for name in EventName)
            raise InvalidArgument(
                "Event",
                event_type,
                message=f"The event {event_type[:_EXCERPT_CHARS_MAX]} is not supported for"
                f" notifications. SOS supports {', '.join(groups)}."
                " With mc, give --event put,delete.",
            )


def _parse_filters(node: XmlNode) -> dict[str, str]:
    filters: dict[str, str] = {}
    for filter_rule in node.iterdescendants("{*}FilterRule"):
        fields = child_texts(filter_rule)
        name = fields["Name"].lower()
        text = fields.get("Value", "")
        if name not in ("prefix", "suffix"):
            message = "filter rule name must be either prefix or suffix"
            raise InvalidArgument("FilterRule.Name", fields["Name"], message=message)
        if name in filters:
            message = f"Cannot specify more than one {name} rule in a filter."
            raise InvalidArgument("FilterRule.Name", fields["Name"], message=message)
        if len(text.encode()) > KEY_BYTES_MAX:
            message = f"Size of filter rule value cannot exceed {KEY_BYTES_MAX} bytes in UTF-8."
            raise InvalidArgument("FilterRule.Value", message=message)
        filters[name] = text
    return filters


def _filters_overlap(first: NotificationRule, second: NotificationRule) -> bool:
    share_prefix = first.prefix.startswith(second.prefix) or second.prefix.startswith(first.prefix)
    return share_prefix and (
        first.suffix.endswith(second.suffix) or second.suffix.endswith(first.suffix)
    )


def render_notification(rules: tuple[NotificationRule, ...]) -> bytes:
    """Render a ``NotificationConfiguration`` document, which is empty without rules."""
    return document(_ROOT, *map(_render_rule, rules))


def _render_rule(rule: NotificationRule) -> str:
    elements = _ELEMENTS[rule.destination]
    parts = [element("Id", rule.rule_id), element(elements.arn, rule.arn)]
    parts += [element("Event", event_type) for event_type in rule.event_types]
    filters = "".join(
        f"<FilterRule>{element('Name', name)}{element('Value', text)}</FilterRule>"
        for name, text in (("prefix", rule.prefix), ("suffix", rule.suffix))
        if text
    )
    if filters:
        parts.append(f"<Filter><S3Key>{filters}</S3Key></Filter>")
    return f"<{elements.rule}>{''.join(parts)}</{elements.rule}>"
