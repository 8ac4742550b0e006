"""A bucket's notification configuration: which events go to which webhook. Pure.

Source of the names: S3 User Guide, "Event notification types and destinations".
"""

from copy import replace
from enum import StrEnum
from functools import lru_cache
from typing import Annotated, Final
from urllib.parse import unquote_plus

from msgspec import Struct

from sos.base.features import LEVEL_SAFE_DEFAULTS
from sos.base.packing import pack, unpack
from sos.catalog.schema.feed.changes import Cause, Event
from sos.catalog.schema.feed.webhooks import WebhookName, webhook_arn
from sos.catalog.schema.later_fields import document_codec
from sos.catalog.schema.model import FormationRecord
from sos.shared.since import Since, StoredEnum

NOTIFICATION_RULES_MAX: Final = 100


class EventName(StrEnum):
    """The ``eventName`` of a notification."""

    PUT = "ObjectCreated:Put"
    POST = "ObjectCreated:Post"
    COPY = "ObjectCreated:Copy"
    COMPLETE_UPLOAD = "ObjectCreated:CompleteMultipartUpload"
    DELETE = "ObjectRemoved:Delete"
    DELETE_MARKER = "ObjectRemoved:DeleteMarkerCreated"
    EXPIRE = "LifecycleExpiration:Delete"
    EXPIRE_MARKER = "LifecycleExpiration:DeleteMarkerCreated"
    PUT_TAGS = "ObjectTagging:Put"
    DELETE_TAGS = "ObjectTagging:Delete"


@lru_cache(maxsize=64)
def names_of_type(event_type: str) -> frozenset[EventName]:
    """Return the events that a type such as "s3:ObjectCreated:*" selects, or none if unknown."""
    return frozenset(
        name for name in EventName if event_type in (f"s3:{name}", f"s3:{name.partition(':')[0]}:*")
    )


class Destination(StoredEnum):
    """The XML element that declared a rule. All behave alike. Values are stored."""

    QUEUE = 1
    TOPIC = 2
    CLOUD_FUNCTION = 3


class NotificationRule(Struct, frozen=True, kw_only=True):
    """Sends the events of ``event_types`` whose key passes the filters to ``webhook``."""

    rule_id: str
    webhook: WebhookName
    event_types: tuple[str, ...]
    prefix: str = ""
    suffix: str = ""
    destination: Destination = Destination.QUEUE
    # The ARN as it was written, if it selects MinIO's behaviour (see ``minio_rules``).
    minio_arn: str = ""
    # Set if the rule selects Put without Post. A rule from before level 22 also receives forms.
    omits_forms: Annotated[bool, Since(LEVEL_SAFE_DEFAULTS)] = False

    @property
    def names(self) -> frozenset[EventName]:
        """The events that ``event_types`` select."""
        return frozenset().union(*map(names_of_type, self.event_types))

    def content_level(self) -> int:
        """Return the level from which a form upload can be selected without a PUT."""
        needs_forms = EventName.POST in self.names and EventName.PUT not in self.names
        return LEVEL_SAFE_DEFAULTS if needs_forms else 0

    def reported(self, event: Event) -> Event:
        """Return the event as this rule sees it. For an old rule, a form upload is a PUT."""
        if event.cause is Cause.POST and not (self.omits_forms or EventName.POST in self.names):
            return replace(event, cause=Cause.PUT)
        return event

    @property
    def arn(self) -> str:
        return self.minio_arn or webhook_arn(self.webhook)

    def selects(self, name: EventName, key: str) -> bool:
        """Return whether the rule covers this event.

        A filter matches as written or URL-decoded, because AWS requires encoded filters and MinIO
        requires plain ones.
        """
        return (
            any(name in names_of_type(event_type) for event_type in self.event_types)
            and key.startswith((self.prefix, unquote_plus(self.prefix)))
            and key.endswith((self.suffix, unquote_plus(self.suffix)))
        )


_RULES: Final = document_codec(tuple[NotificationRule, ...])


def pack_notifications(rules: tuple[NotificationRule, ...]) -> bytes:
    """Return the stored form of a configuration."""
    assert _RULES.encode is not None
    return pack(_RULES.encode(rules))


@lru_cache(maxsize=64)
def unpack_notifications(stored: bytes) -> tuple[NotificationRule, ...]:
    """Decode a stored configuration. An invalid one has no rules, which keeps apply total."""
    try:
        rules: tuple[NotificationRule, ...] = _RULES.decode(unpack(stored))
    except ValueError, TypeError, LookupError:
        return ()
    return rules


def has_minio_rules(stored: bytes | None) -> bool:
    """Return whether a stored configuration has a rule with an arn:minio: ARN."""
    return stored is not None and any(rule.minio_arn for rule in unpack_notifications(stored))


def webhooks_of(rules: tuple[NotificationRule, ...]) -> list[str]:
    """Return the names of the webhooks that ``rules`` use, sorted."""
    return sorted({rule.webhook for rule in rules})


def webhooks_in(stored: bytes) -> list[str]:
    """Return the names of the webhooks that a stored configuration uses, sorted."""
    return webhooks_of(unpack_notifications(stored))


def with_old_rules(stored: bytes, previous: bytes, level: int) -> bytes:
    """Return a new configuration in which a Put rule from before level 22 still receives forms.

    Clients add a rule by writing back all the others. Below that level, every Put rule is old.
    """
    rules = unpack_notifications(stored)
    is_below = level < LEVEL_SAFE_DEFAULTS
    old_rules = unpack_notifications(previous)
    return pack_notifications(
        tuple(
            old if (old := replace(rule, omits_forms=False)) in old_rules or is_below else rule
            for rule in rules
        )
    )


_NAMES: Final = {
    Cause.PUT: EventName.PUT,
    Cause.POST: EventName.POST,
    Cause.IMPORT: EventName.PUT,
    Cause.COPY: EventName.COPY,
    Cause.MOVE: EventName.COPY,
    Cause.COMPLETE_UPLOAD: EventName.COMPLETE_UPLOAD,
    Cause.DELETE: EventName.DELETE,
    Cause.EXPIRE: EventName.EXPIRE,
    Cause.PUT_TAGS: EventName.PUT_TAGS,
    Cause.DELETE_TAGS: EventName.DELETE_TAGS,
}


class EventSource(Struct, frozen=True, kw_only=True):
    """What all records of one bucket share. The bucket may no longer exist."""

    bucket: str
    owner: str
    formation: FormationRecord


def event_name(event: Event) -> EventName:
    """Return AWS's name for an event."""
    if event.is_marker and not event.is_permanent:
        return EventName.EXPIRE_MARKER if event.cause is Cause.EXPIRE else EventName.DELETE_MARKER
    return _NAMES[event.cause]


def matching_rule(
    rules: tuple[NotificationRule, ...], webhook: str, event: Event
) -> NotificationRule | None:
    """Return the arn:sos: rule that sends ``event`` to ``webhook``, if there is one."""
    for rule in rules:
        is_candidate = rule.webhook == webhook and not rule.minio_arn
        if is_candidate and rule.selects(event_name(rule.reported(event)), event.key):
            return rule
    return None
