"""The events of a change feed, and the iterator that reads them."""

from collections import deque
from collections.abc import Mapping
from dataclasses import dataclass
from datetime import datetime
from typing import Any, Final, Literal, NamedTuple, Self

from sos.client._transport import Request, Transport

_WAIT_S_MAX: Final = 20.0  # Proxies commonly close a connection after 30 or 60 silent seconds.


@dataclass(frozen=True, slots=True, kw_only=True)
class Version:
    """The version of a key that a GET returns. An unversioned bucket has no version ids."""

    version_id: str | None
    etag: str
    size: int


@dataclass(frozen=True, slots=True, kw_only=True)
class Event:
    """One committed change to one version of a key."""

    cursor: str  # The position after this event.
    type: Literal["created", "deleted", "expired", "tagged"]
    key: str
    version_id: str | None
    etag: str | None
    size: int | None
    time: datetime
    delete_marker: bool  # Whether the version is a delete marker.
    permanent: bool  # Whether the version was removed for good.
    current: Version | None  # The key's object after the event, or None if a GET finds none.
    transaction: str | None  # The id that the events of one transaction or rename share.


class _Page(NamedTuple):
    events: list[Event]
    cursor: str
    has_more: bool


class Changes:
    """An iterator over a bucket's events, from ``Client.changes``. It is not thread-safe.

    An exception loses no event: the next call continues at ``cursor``.
    """

    def __init__(
        self,
        transport: Transport,
        bucket: str,
        *,
        after: str | None,
        prefix: str,
        follow: bool,
        reconnect_s: float,
    ) -> None:
        if not reconnect_s >= 0:
            raise ValueError(f"reconnect_s must be 0 or more, not {reconnect_s!r}")
        self._transport = transport
        self._bucket = bucket
        self._prefix = prefix
        self._follows = follow
        self._reconnect_s = reconnect_s
        # The response to a wait must arrive before the client's read timeout.
        timeout_s = transport.read_timeout_s
        self._wait_s = _WAIT_S_MAX if timeout_s is None else min(_WAIT_S_MAX, timeout_s / 2)
        self._cursor = after
        self._page = transport.send(self._request(after, wait_s=0), _parse_page)
        self._unread = deque(self._page.events)

    @property
    def cursor(self) -> str | None:
        """The value of ``after`` that continues behind the last returned event.

        It also advances over the events of other prefixes. It is None only if ``after`` was None,
        until the first event is returned.
        """
        return self._cursor if self._unread else self._page.cursor

    def __iter__(self) -> Self:
        return self

    def __next__(self) -> Event:
        while not self._unread:
            if not (self._follows or self._page.has_more):
                raise StopIteration
            self._read_page()
        event = self._unread.popleft()
        self._cursor = event.cursor
        return event

    def poll(self) -> list[Event]:
        """Return the next batch of events, which may be empty and never ends inside a transaction.

        With ``follow``, this waits up to 20 seconds for an event.
        """
        if not self._unread:
            self._read_page()
        events = list(self._unread)
        self._unread.clear()
        return events

    def _read_page(self) -> None:
        after = self._page.cursor
        request = self._request(after, self._wait_s if self._follows else 0)
        # A retry does not wait for events, so it succeeds as soon as the node is back. A later
        # outage then gets a new deadline.
        retry = self._request(after, wait_s=0)
        page = self._transport.send_with_retries(request, _parse_page, self._reconnect_s, retry)
        self._cursor = after
        self._page = page
        self._unread = deque(page.events)

    def _request(self, after: str | None, wait_s: float) -> Request:
        query = {"sos-changes": "", "prefix": self._prefix, "wait": f"{wait_s:.3f}"}
        if after is not None:
            query["after"] = after
        return Request(name="Changes", method="GET", bucket=self._bucket, query=query)


def _parse_page(document: Mapping[str, Any]) -> _Page:
    return _Page(list(map(_parse_event, document["events"])), document["cursor"], document["more"])


def _parse_event(row: Mapping[str, Any]) -> Event:
    current = row.get("current")
    return Event(
        cursor=row["cursor"],
        type=row["type"],
        key=row["key"],
        version_id=row.get("version_id"),
        etag=row.get("etag"),
        size=row.get("size"),
        time=datetime.fromisoformat(row["time"]),
        delete_marker=row.get("delete_marker", False),
        permanent=row.get("permanent", False),
        current=None if current is None else _parse_version(current),
        transaction=row.get("transaction"),
    )


def _parse_version(row: Mapping[str, Any]) -> Version:
    return Version(version_id=row.get("version_id"), etag=row["etag"], size=row["size"])
