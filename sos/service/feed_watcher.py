"""A gateway's watches on change feeds. All users of a bucket's feed share one watch at the core."""

from __future__ import annotations

import asyncio
from contextlib import contextmanager
from functools import partial
from typing import TYPE_CHECKING, Final, Protocol

from sos.link.protocol import Watch

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

# A watch outlives its last user by this long, because a consumer is absent between two requests.
_LINGER_S: Final = 1.0


class FeedLink(Protocol):
    """The part of ``sos.link.CoreLink`` that the watcher uses."""

    def watch_feed(self, bucket_id: int, watch: Watch, on_change: Callable[[], None]) -> None: ...


class _Feed:
    """The users of one bucket's feed, and the watch that the core has for them."""

    __slots__ = ("timer", "users", "watch")

    def __init__(self) -> None:
        self.users: list[tuple[Callable[[], None], Watch]] = []
        self.watch = Watch.OFF
        self.timer: asyncio.TimerHandle | None = None


class FeedWatcher:
    """Calls back when the local catalog has new events for a bucket. It never polls."""

    def __init__(self, link: FeedLink) -> None:
        self._link = link
        self._feeds: dict[int, _Feed] = {}

    @contextmanager
    def watch(
        self, bucket_id: int, on_change: Callable[[], None], *, is_urgent: bool
    ) -> Iterator[None]:
        """Call ``on_change`` after each change of the bucket's events or feed state.

        ``on_change`` is also called soon after the start and whenever a change may have been
        missed, so a call does not prove a change. ``is_urgent`` makes the cluster commit each event
        of the bucket to this node's catalog at once, instead of in a batch.
        """
        loop = asyncio.get_running_loop()
        feed = self._feeds.setdefault(bucket_id, _Feed())
        user = on_change, Watch.URGENT if is_urgent else Watch.BATCHED
        feed.users.append(user)
        self._update(bucket_id)
        first_call = loop.call_soon(on_change)
        try:
            yield
        finally:
            first_call.cancel()
            feed.users.remove(user)
            if feed.timer is not None:
                feed.timer.cancel()
            feed.timer = loop.call_later(_LINGER_S, self._update, bucket_id)

    def notify_all(self) -> None:
        """Call every user, because a snapshot has replaced the catalog."""
        for feed in list(self._feeds.values()):
            _notify(feed)

    def _update(self, bucket_id: int) -> None:
        """Send the core the strongest watch that a user of the bucket needs."""
        feed = self._feeds[bucket_id]
        watch = max((watch for _, watch in feed.users), default=Watch.OFF)
        if watch is not feed.watch:
            feed.watch = watch
            self._link.watch_feed(bucket_id, watch, partial(_notify, feed))
        if watch is Watch.OFF:
            del self._feeds[bucket_id]


def _notify(feed: _Feed) -> None:
    for on_change, _ in list(feed.users):
        on_change()
