"""The commands that control a bucket's change feed. ``commands`` gives them their tags. Pure."""

from __future__ import annotations

from typing import Annotated

from sos.base.values import value
from sos.catalog.schema.feed.changes import KEEP_MAX_S, EventPosition
from sos.catalog.schema.fields import BucketName, Codec, number, refuse


def _keep_s(item: object) -> int:
    if (keep_s := number(item)) > KEEP_MAX_S:
        raise refuse("retention")
    return keep_s


@value()
class SetFeed:
    """Enable the feed or change its retention. A ``keep_s`` of 0 disables the feed."""

    bucket: BucketName
    keep_s: Annotated[int, Codec(_keep_s)]


@value()
class RenewFeedLease:
    """Record the bucket's changes for ``LEASE_S`` from now on. All listeners share one lease."""

    bucket: BucketName


@value()
class EndFeedLease:
    """End the listeners' lease, if its last renewal is still ``lease``."""

    bucket: BucketName
    lease: int


@value()
class TrimFeed:
    """Expire the events up to ``through``, and delete up to ``TRIM_ROWS_MAX`` expired rows.

    The command names the bucket by its id, because the events outlive a deleted bucket.
    """

    bucket_id: int
    through: EventPosition


FeedCommand = SetFeed | RenewFeedLease | EndFeedLease | TrimFeed
