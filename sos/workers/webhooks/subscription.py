"""Sends the events of one bucket to one webhook, in order and at least once.

An event is sent only after the webhook has accepted the one before it. The position is committed
afterwards, so a new leader may repeat events but never skips one. Every attempt reads the catalog
again, and so uses the current URL and secret. An event follows the rules of its period, and the
events of a deleted bucket precede those of the next bucket of that name.

An arn:minio: rule makes one exception: an event that the receiver rejects is counted and skipped.
"""

import asyncio
import json
from collections.abc import Awaitable, Callable, Iterator
from contextlib import suppress
from functools import partial
from itertools import islice
from typing import Any, Final

from msgspec import Struct

from sos.base.errors import OutcomeUnknown, Unavailable
from sos.base.reporting.telemetry import log
from sos.base.timing.backoff import Backoff
from sos.base.timing.clock import Clock
from sos.catalog.rules.buckets.lifecycle import is_paused
from sos.catalog.rules.feed.feed_state import notification_document
from sos.catalog.schema.feed.changes import EventPosition, FeedEntry
from sos.catalog.schema.feed.minio_rules import (
    REJECTION_STATUSES,
    matching_minio_rule,
    minio_event_name,
)
from sos.catalog.schema.feed.notifications import (
    EventSource,
    NotificationRule,
    matching_rule,
    unpack_notifications,
    webhooks_in,
)
from sos.catalog.schema.feed.webhooks import Delivery, RecordDelivery, WebhookRecord
from sos.catalog.schema.tables import DELIVERIES, WEBHOOKS, WHOLE_CLUSTER
from sos.catalog.store.listing.changes import events_after, events_of_period, oldest_position
from sos.catalog.store.reading.views import View
from sos.service.catalog_access.client import CatalogClient
from sos.workers.webhooks.attempts import Failure, Message

# Renders the body that a rule sends for an event (``sos.s3.documents.webhook_bodies``).
RenderEvent = Callable[[FeedEntry, EventSource, NotificationRule], dict[str, Any]]

COMMIT_PERIOD_S: Final = 1.0  # A new leader repeats the events of about this much time.
BACK_OFF_S_MIN: Final = 0.25
BACK_OFF_S_MAX: Final = 30.0
_EXPIRED: Final = "events were trimmed before their delivery"
_SCAN_ROWS_MAX: Final = 100  # The events that one step may filter out before it yields.


# Makes one attempt, and returns None or why it failed.
Send = Callable[[WebhookRecord, Message], Awaitable[Failure | None]]


class _Step(Struct, frozen=True):
    """What follows the current position: a gap, a message, or events that no rule selects."""

    stored: Delivery
    position: EventPosition  # The position once the step is done.
    gap: str = ""  # Why the events up to ``position`` are dropped.
    message: Message | None = None
    webhook: WebhookRecord | None = None
    is_watched: bool = True  # Whether a change of the watched feed announces the next step.


class Subscription:
    """Follows one bucket's feed for one webhook."""

    def __init__(
        self,
        bucket: str,
        webhook: str,
        *,
        access: CatalogClient,
        send: Send,
        render: RenderEvent,
        clock: Clock,
        skips_unroutable: bool,
    ) -> None:
        self._bucket = bucket
        self._webhook = webhook
        self._access = access
        self._send = send
        self._render = render
        self._clock = clock
        self._skips_unroutable = skips_unroutable
        self._position = EventPosition(0, 0)  # This runs ahead of the stored position.
        self._error: str | None = None
        self._backoff = Backoff(BACK_OFF_S_MIN, BACK_OFF_S_MAX)
        self._commit_at_s = 0.0
        self._changed = asyncio.Event()

    async def run(self) -> None:
        """Deliver until no event can follow, or until the bucket's name has another feed."""
        bucket_id = self._access.peek(self._bucket_id)
        with self._access.feeds.watch(bucket_id, self._changed.set, is_urgent=False):
            while True:
                self._changed.clear()
                try:
                    if (step := self._access.peek(partial(self._next_step, bucket_id))) is None:
                        return
                    await self._take(step)
                except (Unavailable, OutcomeUnknown) as error:
                    self._log(log.info, "webhook.later", why=str(error))
                    await asyncio.sleep(self._backoff.next_pause_s())

    async def _take(self, step: _Step) -> None:
        if step.gap:
            # The gap is committed before any later event is sent, so that no failover hides it.
            await self._commit(step.position, self._error or step.stored.error, ends_gap=True)
            self._log(log.error, "webhook.gap", why=step.gap)
            self._position = step.position
            return
        if step.message is not None and (error := await self._attempt(step.webhook, step.message)):
            await self._handle_failure(step, step.message, error)
            return
        if step.message is not None and self._error is not None:
            self._log(log.info, "webhook.recovered")
        is_at_end = step.position == self._position
        self._position = step.position
        self._error = None
        self._backoff.reset()
        is_committed = await self._commit_if_due(step.stored)
        if not is_at_end:
            await asyncio.sleep(0)  # Let requests run.
            return
        wait_s = None if is_committed and step.is_watched else COMMIT_PERIOD_S
        with suppress(TimeoutError):
            async with asyncio.timeout(wait_s):
                await self._changed.wait()

    async def _handle_failure(self, step: _Step, message: Message, failure: Failure) -> None:
        """Skip a rejected event, or wait until the next attempt is due."""
        is_unwanted = failure.is_unroutable and self._skips_unroutable and message.minio_event_name
        if is_unwanted or failure.status in message.skip_statuses:
            # Like a gap, a skip is committed at once, so that no failover hides it.
            await self._commit(step.position, None, is_skip=True)
            self._log(log.warning, "webhook.skipped", key=message.key, why=failure.reason)
            self._position = step.position
            self._error = None
            self._backoff.reset()
            return
        if failure.reason != self._error:
            self._log(log.warning, "webhook.failing", why=failure.reason)
        self._error = failure.reason
        await self._commit_if_due(step.stored)
        await asyncio.sleep(self._backoff.next_pause_s())

    async def _attempt(self, webhook: WebhookRecord | None, message: Message) -> Failure | None:
        if webhook is None:
            return Failure("the webhook is not registered")
        return await self._send(webhook, message)

    async def _commit_if_due(self, stored: Delivery) -> bool:
        """Commit the progress at most once in each period. Return whether it is committed."""
        if (stored.position, stored.error) == (self._position, self._error):
            return True
        if self._clock.monotonic() < self._commit_at_s:
            return False
        await self._commit(self._position, self._error)
        return True

    async def _commit(
        self,
        position: EventPosition,
        error: str | None,
        *,
        ends_gap: bool = False,
        is_skip: bool = False,
    ) -> None:
        try:
            await self._access.propose(
                RecordDelivery(
                    bucket=self._bucket,
                    webhook=self._webhook,
                    position=position,
                    now_ms=self._clock.wall_ms(),
                    error=error,
                    ends_gap=ends_gap,
                    is_skip=is_skip,
                )
            )
        finally:
            self._commit_at_s = self._clock.monotonic() + COMMIT_PERIOD_S

    def _bucket_id(self, view: View) -> int:
        bucket = view.bucket(self._bucket)
        return 0 if bucket is None else bucket.bucket_id

    def _next_step(self, bucket_id: int, view: View) -> _Step | None:
        """Find the next step, or return None if the subscription has ended."""
        row = view.get(DELIVERIES, self._bucket)
        if row is None or (stored := row.find(self._webhook)) is None:
            return None
        position = self._position = max(self._position, stored.position)
        bucket = view.bucket(self._bucket)
        rules = notification_document(view, bucket)
        if period := next((period for period in row.former if position < period.end), None):
            if position < period.floor:
                return _Step(stored, period.floor, gap=_EXPIRED)
            events = events_of_period(view, period, position)
            step = self._scan(view, stored, events, period.rules, period.owner)
            if step.message and not step.webhook and self._is_abandoned(view, rules):
                return _Step(stored, period.end, gap="the webhook and its rule were removed")
            return _Step(stored, period.end) if step == _Step(stored, position) else step
        if bucket is None or bucket.bucket_id != bucket_id or not rules:
            # Once the position is committed, a new subscription can watch the new feed.
            is_committed = stored.position == position
            return None if is_committed else _Step(stored, position, is_watched=False)
        if position < (floor := oldest_position(view, bucket)):
            return _Step(stored, floor, gap=_EXPIRED)
        return self._scan(view, stored, events_after(view, bucket, position), rules, bucket.owner)

    def _is_abandoned(self, view: View, rules: bytes) -> bool:
        """Return whether the unregistered webhook is gone for good.

        A restore omits all webhooks until they are registered again, and pauses lifecycle rules.
        """
        return self._webhook not in webhooks_in(rules) and not is_paused(view, WHOLE_CLUSTER)

    def _scan(
        self, view: View, stored: Delivery, events: Iterator[FeedEntry], document: bytes, owner: str
    ) -> _Step:
        """Return the step for the first of ``events`` that the rules in ``document`` select."""
        rules = unpack_notifications(document)
        position = self._position
        for entry in islice(events, _SCAN_ROWS_MAX):
            rule = matching_rule(rules, self._webhook, entry.event)
            rule = rule or matching_minio_rule(rules, self._webhook, entry.event)
            if rule is not None:
                self._position = position
                source = EventSource(bucket=self._bucket, owner=owner, formation=view.formation())
                message = _message(self._render, source, entry, rule)
                webhook = view.get(WEBHOOKS, self._webhook)
                return _Step(stored, entry.position, message=message, webhook=webhook)
            position = entry.position
        return _Step(stored, position)

    def _log(self, write: Callable[..., None], event: str, **fields: str) -> None:
        write(event, webhook=self._webhook, bucket=self._bucket, **fields)


def _message(
    render: RenderEvent, source: EventSource, entry: FeedEntry, rule: NotificationRule
) -> Message:
    number, ordinal = entry.position
    message_id = f"evt_{source.formation.cluster_id.hex()[:16]}{number:016x}{ordinal:08x}"
    entry = FeedEntry(entry.position, rule.reported(entry.event))
    document = render(entry, source, rule)
    body = json.dumps(document, separators=(",", ":")).encode()
    if rule.minio_arn:
        name = f"s3:{minio_event_name(entry.event)}"
        return Message(message_id, body, source.bucket, entry.event.key, REJECTION_STATUSES, name)
    return Message(message_id, body, source.bucket, entry.event.key)
