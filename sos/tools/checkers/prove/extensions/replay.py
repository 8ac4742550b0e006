"""Checks the events of a change feed against the acknowledged writes and a listing. Pure."""

from collections import Counter
from collections.abc import Iterator, Mapping, Sequence

from msgspec import Struct


class Change(Struct, frozen=True):
    """The creation of ``key`` with ``etag``, or its deletion if ``etag`` is None."""

    key: str
    etag: str | None

    def __str__(self) -> str:
        action = "deletion" if self.etag is None else "creation"
        return f"the {action} of {self.key.rpartition('/')[2]!r}"


class Event(Struct, frozen=True, kw_only=True):
    change: Change
    transaction: str  # "" for a single write


class Commit(Struct, frozen=True, kw_only=True):
    """An acknowledged write. No two commits have a change in common.

    ``conditions`` maps keys to the ETags that they had just before the commit.
    """

    name: str
    changes: tuple[Change, ...]
    called: float
    returned: float
    conditions: Mapping[str, str] = {}


def find_violations(
    events: Sequence[Event], commits: Sequence[Commit], listing: Mapping[str, str]
) -> Iterator[str]:
    """Describe each way in which the feed is wrong. ``listing`` maps keys to final ETags."""
    miscounted = list(_miscounted(events, commits))
    if miscounted:
        yield from miscounted
        return
    places = {event.change: place for place, event in enumerate(events)}
    ordered = sorted(commits, key=lambda commit: min(places[change] for change in commit.changes))
    yield from _misgrouped(events, ordered, places)
    state: dict[str, str] = {}
    latest: Commit | None = None  # of the commits so far, the one that began last
    for commit in ordered:
        if latest is not None and commit.returned < latest.called:
            yield f"{commit.name} appears after {latest.name}, which began after it had returned"
        elif any(state.get(key) != etag for key, etag in commit.conditions.items()):
            yield f"{commit.name} appears at a place where its conditions do not hold"
        if latest is None or commit.called > latest.called:
            latest = commit
        for change in commit.changes:
            if change.etag is None:
                state.pop(change.key, None)
            else:
                state[change.key] = change.etag
    for key in sorted(state.keys() | listing.keys()):
        if state.get(key) != listing.get(key):
            yield f"the replay has {state.get(key)!r} at {key!r}, the bucket {listing.get(key)!r}"


def _miscounted(events: Sequence[Event], commits: Sequence[Commit]) -> Iterator[str]:
    counts = Counter(event.change for event in events)
    for commit in commits:
        for change in commit.changes:
            if (count := counts.pop(change, 0)) != 1:
                yield f"{change} by {commit.name} appears {count} times"
    for change in counts:
        yield f"{change} appears, but no acknowledged write made it"


def _misgrouped(
    events: Sequence[Event], commits: Sequence[Commit], places: Mapping[Change, int]
) -> Iterator[str]:
    sizes = Counter(event.transaction for event in events)
    for commit in commits:
        own = sorted(places[change] for change in commit.changes)
        ids = {events[place].transaction for place in own}
        if own[-1] - own[0] >= len(own):
            yield f"the events of {commit.name} are not adjacent"
        elif len(own) > 1 and ("" in ids or len(ids) > 1 or sizes[ids.pop()] != len(own)):
            yield f"the events of {commit.name} are not marked as one transaction"
