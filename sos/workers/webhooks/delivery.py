"""Runs one ``Subscription`` for each bucket and webhook. Runs in the leader's gateway 0."""

import asyncio
import traceback
from collections.abc import Callable
from functools import partial
from typing import Final

from sos.base.crypto.key_wrapping import KeyWrapper, MasterKeyUnavailable
from sos.base.reporting.metrics import Metrics
from sos.base.reporting.telemetry import log
from sos.base.timing.clock import Clock
from sos.catalog.schema.feed.webhooks import WebhookRecord
from sos.catalog.store.listing.changes import list_deliveries
from sos.link.jobs import Job, Report
from sos.service.catalog_access.client import CatalogClient
from sos.workers.webhooks.attempts import Failure, Message
from sos.workers.webhooks.sender import WebhookSender
from sos.workers.webhooks.subscription import RenderEvent, Subscription

_SCAN_PERIOD_S: Final = 0.5
_SCAN_PERIOD_S_MAX: Final = 5.0
_PAGE_ROWS: Final = 100
_SLEEP_FACTOR: Final = 50  # A long scan is followed by a pause of this many times its duration.
_RESTART_DELAY_S: Final = 5.0


class DeliverEvents(Job[None, None], frozen=True):
    """Runs while any bucket has notification rules, or events of former rules wait."""


class WebhookDelivery:
    """Starts the subscriptions that the catalog lists, and owns their connections."""

    def __init__(
        self,
        access: CatalogClient,
        *,
        clock: Clock,
        master_keys: KeyWrapper,
        metrics: Metrics,
        render_event: RenderEvent,
        skips_unroutable: Callable[[str], bool],
    ) -> None:
        """``skips_unroutable`` takes a webhook's name, and applies to arn:minio: rules."""
        self._skips_unroutable = skips_unroutable
        self._access = access
        self._master_keys = master_keys
        self._render = render_event
        self._clock = clock
        self._senders: dict[str, WebhookSender] = {}
        self._attempts = metrics.counter(
            "sos_webhook_requests",
            "Requests that this node sent to the webhook as the leader: delivered or failed",
            "webhook",
            "result",
        )

    async def run(self, job: DeliverEvents, report: Report[None]) -> None:
        """Deliver until the catalog lists no delivery. Raises: Unavailable."""
        running: dict[tuple[str, str], asyncio.Task[None]] = {}
        try:
            while True:
                started_s = self._clock.monotonic()
                listed = await self._list_subscriptions()
                if not listed:
                    return
                busy_s = self._clock.monotonic() - started_s
                for key in running.keys() - listed:
                    running[key].cancel()
                running = {key: task for key, task in running.items() if not task.done()}
                for key in listed - running.keys():
                    running[key] = asyncio.create_task(self._follow(*key))
                for unused in self._senders.keys() - {webhook for _, webhook in running}:
                    await self._senders.pop(unused).close()
                pause_s = _SCAN_PERIOD_S + busy_s * _SLEEP_FACTOR
                await asyncio.sleep(min(pause_s, _SCAN_PERIOD_S_MAX))
        finally:
            for task in running.values():
                task.cancel()
            await asyncio.gather(*running.values(), return_exceptions=True)
            while self._senders:
                await self._senders.popitem()[1].close()

    async def _list_subscriptions(self) -> set[tuple[str, str]]:
        """Return the pairs of bucket and webhook."""
        listed: set[tuple[str, str]] = set()
        after = ""
        while rows := self._access.peek(partial(list_deliveries, after=after, limit=_PAGE_ROWS)):
            listed.update(
                (row.bucket, delivery.webhook) for row in rows for delivery in row.deliveries
            )
            after = rows[-1].bucket
            await asyncio.sleep(0)  # Let requests run.
        return listed

    async def _follow(self, bucket: str, webhook: str) -> None:
        subscription = Subscription(
            bucket,
            webhook,
            access=self._access,
            send=self._send,
            render=self._render,
            clock=self._clock,
            skips_unroutable=self._skips_unroutable(webhook),
        )
        try:
            await subscription.run()
        except Exception:  # noqa: BLE001 - a worker loop: the other subscriptions must continue
            log.error("gateway.task.failed", traceback=traceback.format_exc())
            await asyncio.sleep(_RESTART_DELAY_S)

    async def _send(self, webhook: WebhookRecord, message: Message) -> Failure | None:
        """Make one attempt, and return why it failed."""
        try:
            target = webhook.open(self._master_keys)
        except MasterKeyUnavailable:
            return Failure("the leader lacks the master key that encrypts the webhook's URL")
        if webhook.name not in self._senders:
            self._senders[webhook.name] = WebhookSender(self._clock)
        error = await self._senders[webhook.name].send(target, message)
        self._attempts.add(1, webhook.name, "delivered" if error is None else "failed")
        return error
