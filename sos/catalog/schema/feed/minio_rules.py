"""How MinIO names and selects events, for listeners and for rules with an arn:minio: ARN. Pure."""

from collections.abc import Collection
from typing import Final

from sos.catalog.schema.feed.changes import Event
from sos.catalog.schema.feed.notifications import (
    EventName,
    NotificationRule,
    event_name,
    names_of_type,
)

# A receiver that answers with one of these will never accept the event, so the rule skips it.
REJECTION_STATUSES: Final = (400, 413, 415, 422)
TAG_NAMES: Final = {
    EventName.PUT_TAGS: "ObjectCreated:PutTagging",
    EventName.DELETE_TAGS: "ObjectCreated:DeleteTagging",
}
_REMOVAL_NAMES: Final = {
    EventName.EXPIRE: EventName.DELETE,
    EventName.EXPIRE_MARKER: EventName.DELETE_MARKER,
}


def minio_event_name(event: Event) -> str:
    """Return MinIO's name for an event, without "s3:"."""
    name = event_name(event)
    # A mirror deletes its file at a removal, so the expiry of an old version must not be one.
    if name in _REMOVAL_NAMES and event.current is None:
        return _REMOVAL_NAMES[name]
    return TAG_NAMES.get(name, name)


def is_selected(event: Event, event_types: Collection[str]) -> bool:
    """Return whether one of ``event_types`` covers the event, by MinIO's name or by AWS's."""
    return any(
        f"s3:{name}" in event_types or f"s3:{name.partition(':')[0]}:*" in event_types
        for name in (minio_event_name(event), event_name(event))
    )


def never_fires(event_type: str) -> bool:
    """Return whether SOS has no event of this type, as for reads."""
    is_tagging = event_type.removeprefix("s3:") in TAG_NAMES.values()
    return not is_tagging and not names_of_type(event_type)


def passes_filters(key: str, *, prefix: str = "", suffix: str = "") -> bool:
    """Return whether ``key`` matches PREFIX*SUFFIX, in which each ``*`` stands for any text."""
    first, *middle, last = f"{prefix}*{suffix}".split("*")
    if not key.startswith(first):
        return False
    end = len(first)
    for piece in middle:
        if (start := key.find(piece, end)) < 0:
            return False
        end = start + len(piece)
    return key.endswith(last, end)


def matching_minio_rule(
    rules: tuple[NotificationRule, ...], webhook: str, event: Event
) -> NotificationRule | None:
    """Return the first arn:minio: rule that sends ``event`` to ``webhook``, if there is one."""
    for rule in rules:
        if (
            rule.minio_arn
            and rule.webhook == webhook
            and passes_filters(event.key, prefix=rule.prefix, suffix=rule.suffix)
            and is_selected(rule.reported(event), rule.event_types)
        ):
            return rule
    return None
