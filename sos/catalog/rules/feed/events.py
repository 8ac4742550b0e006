"""Turns the changes that ``BucketChange`` makes into event rows. Pure.

An event's *position* is the number of its command and an ordinal. Its time comes from the command.
A delete or a tag change from 0.9.0 or older may carry no time, and a recording bucket then rejects
it with ``DELETE_NEEDS_TIME``.

An event names one version, and the key's current version afterwards. It adds that version, removes
it permanently, or changes its tags. Changes of ACLs and locks, deletes of absent keys, and tags
that stay the same have no event. While the bucket has an ``arn:minio:`` rule, an event also holds a
copy of its version's headers, which only webhooks receive.
"""

from sos.catalog.rules.feed.feed_state import has_notifications
from sos.catalog.rules.view import CatalogView, PutRow, Write
from sos.catalog.schema.commands import Position
from sos.catalog.schema.feed.change_tables import EVENTS
from sos.catalog.schema.feed.changes import Cause, CurrentVersion, Event, EventPosition
from sos.catalog.schema.feed.notifications import has_minio_rules
from sos.catalog.schema.model import (
    AccessKeyId,
    BucketRecord,
    BucketSetting,
    ObjectRecord,
    Versioning,
)
from sos.catalog.schema.security.signers import shown_key


class EventRecorder:
    """Collects the events of one command in one bucket."""

    __slots__ = (
        "_access_key",
        "_bucket_id",
        "_in_transaction",
        "_is_versioned",
        "_keeps_headers",
        "_now_ms",
        "_number",
        "writes",
    )

    def __init__(
        self,
        view: CatalogView,
        bucket: BucketRecord,
        position: Position,
        now_ms: int,
        signer: AccessKeyId,
        *,
        in_transaction: bool,
    ) -> None:
        self.writes: list[Write] = []
        self._bucket_id = bucket.bucket_id
        self._is_versioned = bucket.versioning is not Versioning.NEVER
        self._number = position.number
        self._now_ms = now_ms
        self._access_key = shown_key(signer)
        self._in_transaction = in_transaction
        # The version may be overwritten before delivery, so the event needs its own copy.
        self._keeps_headers = has_notifications(bucket) and has_minio_rules(
            view.setting(bucket.bucket_id, BucketSetting.NOTIFICATION)
        )

    def record(
        self,
        cause: Cause,
        key: str,
        subject: ObjectRecord,
        current: ObjectRecord | None,
        *,
        is_permanent: bool = False,
    ) -> None:
        """Add an event about the version ``subject``. ``current`` is the key's row afterwards."""
        readable = None
        if current is not None and not current.is_marker:
            version = current.version if self._is_versioned else None
            readable = CurrentVersion(version, current.etag, current.size_bytes)
        has_headers = self._keeps_headers and not (is_permanent or subject.is_marker)
        event = Event(
            cause=cause,
            key=key,
            version=subject.version if self._is_versioned else None,
            etag=subject.etag,
            size_bytes=subject.size_bytes,
            time_ms=self._now_ms,
            is_marker=subject.is_marker,
            is_permanent=is_permanent,
            current=readable,
            access_key=self._access_key,
            in_transaction=self._in_transaction,
            headers=subject.headers if has_headers else None,
        )
        position = EventPosition(self._number, len(self.writes))
        self.writes.append(PutRow(EVENTS, (self._bucket_id, position), event, is_new=True))
