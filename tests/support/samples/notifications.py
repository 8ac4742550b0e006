"""Sample notification rules and events."""

from types import SimpleNamespace

from sos.catalog.schema.feed.changes import Cause, Event
from sos.catalog.schema.feed.notifications import EventSource
from sos.s3.documents.notification import parse_notification

CREATED = "s3:ObjectCreated:*"
SOURCE = EventSource(
    bucket="photos",
    owner="",
    formation=SimpleNamespace(region="eu-west-1", owner_id="root-id", token_secret=bytes(32)),
)


def rule(*events, arn="arn:sos:sqs::hook:webhook", rule_id="", filters=()):
    pairs = "".join(
        f"<FilterRule><Name>{name}</Name><Value>{text}</Value></FilterRule>"
        for name, text in filters
    )
    types = "".join(f"<Event>{each}</Event>" for each in events)
    return (
        f"<QueueConfiguration><Id>{rule_id}</Id><Queue>{arn}</Queue>{types}"
        f"<Filter><S3Key>{pairs}</S3Key></Filter></QueueConfiguration>"
    )


def parse(*rules, minio_compat=False):
    data = f"<NotificationConfiguration>{''.join(rules)}</NotificationConfiguration>"
    return parse_notification(data.encode(), minio_compat=minio_compat)


def event(cause=Cause.PUT, key="key", version=None, **more):
    return Event(cause=cause, key=key, version=version, etag="ab", size_bytes=3, time_ms=5, **more)
