"""The rules for webhooks: their registry, and the positions of their deliveries. Pure."""

from __future__ import annotations

from dataclasses import replace

from sos.catalog.rules.master_keys import secret_refusal
from sos.catalog.rules.registry import rule_for
from sos.catalog.rules.view import CatalogView, Decision, DeleteRow, PutRow, Write
from sos.catalog.schema.commands import Position
from sos.catalog.schema.feed.changes import EventPosition
from sos.catalog.schema.feed.notifications import unpack_notifications, webhooks_of
from sos.catalog.schema.feed.webhooks import (
    WEBHOOKS_MAX,
    BucketDeliveries,
    Delivery,
    PutWebhook,
    RecordDelivery,
    RemoveWebhook,
    WebhookNames,
)
from sos.catalog.schema.results import Done
from sos.catalog.schema.tables import DELIVERIES, WEBHOOK_NAMES, WEBHOOKS


def webhook_names(view: CatalogView) -> tuple[str, ...]:
    """Return the names of the registered webhooks, sorted."""
    row = view.get(WEBHOOK_NAMES, None)
    return () if row is None else row.names


@rule_for(PutWebhook)
def decide_put_webhook(view: CatalogView, command: PutWebhook, position: Position) -> Decision:
    """Register a webhook, unless its name is in use or there are too many."""
    record = command.record
    if refusal := secret_refusal(view, record.target):
        return Decision(refusal)
    names = webhook_names(view)
    if not (command.replaces if record.name in names else len(names) < WEBHOOKS_MAX):
        return Decision(Done(existed=False))
    return Decision(
        Done(), [PutRow(WEBHOOKS, record.name, record), _store_names({*names, record.name})]
    )


@rule_for(RemoveWebhook)
def decide_remove_webhook(
    view: CatalogView, command: RemoveWebhook, position: Position
) -> Decision:
    """Remove a webhook. Configurations that name it remain, and resume if the name is reused."""
    names = webhook_names(view)
    if command.name not in names:
        return Decision(Done(existed=False))
    return Decision(
        Done(), [DeleteRow(WEBHOOKS, command.name), _store_names({*names} - {command.name})]
    )


def _store_names(names: set[str]) -> Write:
    if not names:
        return DeleteRow(WEBHOOK_NAMES, None)
    return PutRow(WEBHOOK_NAMES, None, WebhookNames(names=tuple(sorted(names))))


def delivery_writes(
    view: CatalogView, bucket: str, configuration: bytes | None, position: Position
) -> list[Write]:
    """Return the writes that follow from a new notification configuration, or from its removal.

    A webhook that stays keeps its position. A new one receives the events after this command.
    """
    old = view.get(DELIVERIES, bucket)
    names = [] if configuration is None else webhooks_of(unpack_notifications(configuration))
    if not names:
        return [] if old is None else [DeleteRow(DELIVERIES, bucket)]
    start = EventPosition(position.number, 0)
    deliveries = tuple(
        (old and old.find(name)) or Delivery(webhook=name, position=start) for name in names
    )
    return [PutRow(DELIVERIES, bucket, BucketDeliveries(bucket=bucket, deliveries=deliveries))]


@rule_for(RecordDelivery)
def decide_record_delivery(
    view: CatalogView, command: RecordDelivery, position: Position
) -> Decision:
    """Store a webhook's progress, unless the position would move back.

    This ignores a delayed command from a deposed leader, and a command for an earlier bucket of the
    same name.
    """
    row = view.get(DELIVERIES, command.bucket)
    old = None if row is None else row.find(command.webhook)
    reached = command.position
    if row is None or old is None or reached < old.position or reached.number >= position.number:
        return Decision(Done(existed=False))
    since_ms = None if command.error is None else old.failing_since_ms or command.now_ms
    new = replace(old, position=reached, error=command.error, failing_since_ms=since_ms)
    if command.ends_gap and reached > old.position:  # A repeated command counts once.
        new = replace(new, gaps=old.gaps + 1, last_gap_ms=command.now_ms)
    if command.is_skip and reached > old.position:
        new = replace(new, skipped=old.skipped + 1, last_skip_ms=command.now_ms)
    deliveries = tuple(new if delivery is old else delivery for delivery in row.deliveries)
    return Decision(Done(), [PutRow(DELIVERIES, row.bucket, replace(row, deliveries=deliveries))])
