"""A consumer that follows the change feed, and asks a random endpoint for each page."""

import asyncio
import time
from typing import Any, NoReturn
from urllib.parse import quote

from sos.tools.checkers.prove.extensions.replay import Change, Event
from sos.tools.checkers.prove.extensions.session import (
    Session,
    etag_in,
    is_denied,
    json_field,
    json_rows,
    status_of,
)
from sos.tools.checkers.prove.s3 import Outcome, Store

NOT_ENABLED = "404 ChangeFeedNotEnabled"  # a value of ``Outcome.reason``
_EXPIRED = "410 CursorExpired"
_LIMITS = (3, 10, 1000)  # a small limit may fall inside a transaction
_EMPTY_PAGES_MIN = 3  # an event counts as missing only after this many empty pages
_PAUSE_S = 0.05  # after an empty page, in case the store does not wait
_RECONNECT_S = 0.5


class FeedInterrupted(Exception):
    """The store reported a gap in the feed or denied access. That is not a violation."""


class FeedViolation(Exception):
    """A response of the feed is wrong on its own."""


async def present_cursor(session: Session) -> tuple[str, Outcome]:
    """Return the cursor at the end of the feed, or "" if there is no feed, and the response."""
    outcome = await session.resolve(lambda store: store.look("after=now&sos-changes"))
    cursor = json_field(outcome, "cursor")
    return cursor if isinstance(cursor, str) else "", outcome


async def listen(store: Store, prefix: str) -> NoReturn:
    """Keep a listener connected, which makes SOS record changes. No key may have ``prefix``."""
    query = f"events={quote('s3:ObjectCreated:*', safe='')}&prefix={quote(prefix, safe='')}"
    try:
        while True:
            await store.look(query)
            await asyncio.sleep(_RECONNECT_S)
    finally:
        store.close()


class Consumer:
    """Collects the events below ``prefix`` that follow ``cursor``."""

    def __init__(self, session: Session, prefix: str, cursor: str, *, patience_s: float) -> None:
        self.events: list[Event] = []
        self._session = session
        self._prefix = prefix
        self._cursor = cursor
        self._patience_s = patience_s
        self._cursors: set[str] = set()
        self._last_key = ""

    def end_at(self, key: str) -> None:
        """Make ``follow`` return at the event for ``key``, whose write has been acknowledged."""
        self._last_key = key

    async def follow(self) -> None:
        """Read up to the last event, or until that event has been missing for ``patience_s``.

        Raises: FeedInterrupted, FeedViolation.
        """
        empty: list[float] = []  # when each empty page was requested, after the last write
        while not any(event.change.key == self._last_key for event in self.events):
            is_due = bool(self._last_key)
            called = time.monotonic()
            if await self._read_page():
                continue
            if is_due:
                empty.append(called)
                if len(empty) >= _EMPTY_PAGES_MIN and called - empty[0] > self._patience_s:
                    return
            await asyncio.sleep(_PAUSE_S)

    async def _read_page(self) -> int:
        """Read one page, and return the number of its events."""
        query = (
            f"after={quote(self._cursor, safe='')}&limit={self._session.random.choice(_LIMITS)}"
            f"&prefix={quote(self._prefix, safe='')}&sos-changes&wait=1"
        )
        outcome = await self._session.resolve(lambda store: store.look(query))
        if outcome.reason in (_EXPIRED, NOT_ENABLED) or is_denied(outcome):
            raise FeedInterrupted(outcome.reason)
        rows = json_rows(outcome, "events")
        cursor = json_field(outcome, "cursor")
        endpoint = self._session.endpoint
        if rows is None or not isinstance(cursor, str):
            raise FeedViolation(
                f"{endpoint} answered a valid cursor with {status_of(outcome)} and no page"
            )
        page = [_event(row) for row in rows]
        for row, event in zip(rows, page, strict=True):
            if str(row.get("cursor")) in self._cursors:
                raise FeedViolation(f"{endpoint} delivered {event.change} again")
            self._cursors.add(str(row.get("cursor")))
        if page and self.events and page[0].transaction == self.events[-1].transaction != "":
            raise FeedViolation(f"a page ended inside a transaction, before {page[0].change}")
        self.events += page
        self._cursor = cursor
        return len(page)


def _event(row: dict[str, Any]) -> Event:
    etag = etag_in(row) if row.get("type") == "created" else None
    return Event(
        change=Change(str(row.get("key")), etag), transaction=str(row.get("transaction") or "")
    )
