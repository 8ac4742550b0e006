"""How far each webhook has received the events of each bucket. Pure."""

from __future__ import annotations

from sos.base.values import value
from sos.catalog.schema.feed.changes import EventPosition
from sos.catalog.schema.feed.webhooks import WebhookName
from sos.catalog.schema.fields import BucketName


@value()
class Delivery:
    """The progress of one webhook in one bucket's feed."""

    webhook: WebhookName
    position: EventPosition  # Every event up to here was delivered, filtered out or in a gap.
    error: str | None = None  # Why the event after ``position`` could not be delivered.
    failing_since_ms: int | None = None
    gaps: int = 0  # How often events were trimmed before their delivery.
    last_gap_ms: int | None = None


@value()
class BucketDeliveries:
    """One ``Delivery`` for each webhook that the bucket's notification configuration names."""

    bucket: str
    deliveries: tuple[Delivery, ...]

    def find(self, webhook: str) -> Delivery | None:
        return next((each for each in self.deliveries if each.webhook == webhook), None)


@value()
class RecordDelivery:
    """The command that advances a ``Delivery``, and sets or clears its error."""

    bucket: BucketName
    webhook: WebhookName
    position: EventPosition
    now_ms: int
    error: str | None = None
    ends_gap: bool = False  # Events before ``position`` were trimmed before their delivery.
