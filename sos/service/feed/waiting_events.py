"""Keeps the deletion of a bucket, or a change of its rules, from dropping events that wait."""

import asyncio
from collections.abc import Awaitable, Callable
from copy import replace
from functools import partial
from typing import Final

from sos.base.errors import QueueFull
from sos.base.features import LEVEL_SAFE_DEFAULTS
from sos.base.reporting.telemetry import log
from sos.catalog.rules.feed.feed_state import notification_document
from sos.catalog.schema.commands import DeleteBucket, PutBucketSetting
from sos.catalog.schema.feed.changes import EventPosition
from sos.catalog.schema.feed.notifications import unpack_notifications
from sos.catalog.schema.feed.webhooks import Delivery
from sos.catalog.schema.tables import DELIVERIES
from sos.catalog.store.listing.changes import newest_position
from sos.catalog.store.reading.views import View

_POLL_S: Final = 0.1
_POLLS_MAX: Final = 150  # This outlasts one attempt, after which a dead receiver has an error.

type Read[T] = Callable[[Callable[[View], T]], Awaitable[T]]


async def keeping_events[C: (DeleteBucket, PutBucketSetting)](
    command: C, level: int, read: Read[dict[str, tuple[Delivery, EventPosition]]]
) -> C:
    """Return the form of ``command`` to propose. Raises: QueueFull, and the errors of ``read``.

    Below level 22 the catalog cannot keep the events, so this waits for each webhook that works.
    """
    if level >= LEVEL_SAFE_DEFAULTS:
        return replace(command, keeps_events=True)
    behind = at_first = await read(partial(_behind, command))
    for _ in range(_POLLS_MAX):
        # Later events do not prolong the wait, because a busy bucket always has some.
        if not any(
            delivery.error is None and name in at_first and delivery.position < at_first[name][1]
            for name, (delivery, _) in behind.items()
        ):
            for name in behind:
                why = "the bucket or its rule may be gone before the events are delivered"
                log.error("webhook.gap", webhook=name, bucket=command.bucket, why=why)
            return command
        await asyncio.sleep(_POLL_S)
        behind = await read(partial(_behind, command))
    raise QueueFull("the bucket's webhooks are still receiving its earlier events")


def _behind(
    command: DeleteBucket | PutBucketSetting, view: View
) -> dict[str, tuple[Delivery, EventPosition]]:
    """Return each delivery that the command would cut short, and the end of the bucket's feed."""
    bucket = view.bucket(command.bucket)
    row = view.get(DELIVERIES, command.bucket)
    if bucket is None or row is None:
        return {}
    ending = set(unpack_notifications(notification_document(view, bucket)))
    if isinstance(command, PutBucketSetting):
        ending -= set(unpack_notifications(command.document or b""))
    elif bucket.object_count or bucket.version_count:
        return {}  # Apply rejects the deletion.
    end = newest_position(view, bucket)
    names = {rule.webhook for rule in ending}
    return {
        delivery.webhook: (delivery, end)
        for delivery in row.deliveries
        if delivery.webhook in names and delivery.position < end
    }
