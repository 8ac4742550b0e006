"""Renders the body of a webhook request, in the format of AWS or of MinIO. Pure."""

from typing import Any
from urllib.parse import quote_plus

from sos.catalog.schema.feed.changes import FeedEntry
from sos.catalog.schema.feed.minio_rules import minio_event_name
from sos.catalog.schema.feed.notifications import EventSource, NotificationRule
from sos.s3.documents.event_records import event_record
from sos.s3.protocol.metadata import minio_metadata


def webhook_body(entry: FeedEntry, source: EventSource, rule: NotificationRule) -> dict[str, Any]:
    """Return the JSON document that ``rule`` sends for an event."""
    if rule.minio_arn:
        return _minio_body(entry, source)
    return {"Records": [event_record(entry, source, rule.rule_id)]}


def _minio_body(entry: FeedEntry, source: EventSource) -> dict[str, Any]:
    event = entry.event
    formation = source.formation
    name = f"s3:{minio_event_name(event)}"
    record = event_record(entry, source, "Config")
    request = record["requestParameters"]
    request |= {"principalId": event.access_key, "region": formation.region}
    record |= {
        "eventVersion": "2.0",
        "eventSource": "minio:s3",
        "eventName": name,
        "source": {"host": request["sourceIPAddress"], "port": "", "userAgent": ""},
    }
    record["responseElements"] |= {
        "x-minio-deployment-id": _as_uuid(formation.cluster_id.hex()),
        "x-minio-origin-endpoint": "",
    }
    fields = record["s3"]["object"]
    fields["key"] = quote_plus(event.key)  # Unlike AWS, MinIO also encodes "/".
    if event.headers is not None:
        metadata = minio_metadata(event.headers)
        fields |= {"contentType": metadata["content-type"], "userMetadata": metadata}
    return {"EventName": name, "Key": f"{source.bucket}/{event.key}", "Records": [record]}


def _as_uuid(digits: str) -> str:
    return "-".join((digits[:8], digits[8:12], digits[12:16], digits[16:20], digits[20:]))
