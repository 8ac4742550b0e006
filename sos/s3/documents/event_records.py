"""Renders an event of the change feed as an AWS event record. Pure.

Source: S3 User Guide, "Event message structure".
"""

from typing import Any, Final
from urllib.parse import quote_plus

from sos.catalog.schema.feed.changes import FeedEntry
from sos.catalog.schema.feed.notifications import EventSource, event_name
from sos.s3.protocol.version_ids import version_id
from sos.s3.protocol.xml import bucket_arn
from sos.shared.dates import format_iso_ms

# The feed stores no client address, but typed consumers require a valid one.
_UNKNOWN_ADDRESS: Final = "0.0.0.0"  # noqa: S104 - nothing is bound


def event_record(entry: FeedEntry, source: EventSource, configuration_id: str) -> dict[str, Any]:
    """Return one element of ``Records``. Every node renders the same record for an event."""
    event = entry.event
    formation = source.formation
    return {
        "eventVersion": "2.1",
        "eventSource": "aws:s3",
        "awsRegion": formation.region,
        "eventTime": format_iso_ms(event.time_ms),
        "eventName": event_name(event).value,
        "userIdentity": {"principalId": event.access_key},
        "requestParameters": {"sourceIPAddress": _UNKNOWN_ADDRESS},
        "responseElements": {"x-amz-request-id": "", "x-amz-id-2": ""},
        "s3": {
            "s3SchemaVersion": "1.0",
            "configurationId": configuration_id,
            "bucket": {
                "name": source.bucket,
                "ownerIdentity": {"principalId": source.owner or formation.owner_id},
                "arn": bucket_arn(source.bucket),
            },
            "object": _object_fields(entry, formation.token_secret),
        },
    }


def _object_fields(entry: FeedEntry, token_secret: bytes) -> dict[str, Any]:
    position, event = entry
    fields: dict[str, Any] = {"key": quote_plus(event.key, safe="/")}
    if not (event.is_marker or event.is_permanent):
        fields |= {"size": event.size_bytes, "eTag": event.etag}
    if event.version is not None:
        fields["versionId"] = version_id(token_secret, event.version)
    # The width is fixed, so sequencers compare as text in commit order.
    fields["sequencer"] = f"{position.number:016X}{position.ordinal:08X}"
    return fields
