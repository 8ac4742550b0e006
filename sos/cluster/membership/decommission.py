"""Determines which remaining members hold every blob, so that a leaving member can be removed.

See docs/internals/membership.md, "Decommissioning".
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final, NamedTuple

from sos.base.clock import Clock
from sos.catalog.schema.keys import first_index_of
from sos.catalog.schema.model import NodeId
from sos.catalog.store.views import View
from sos.raft.member_list import MemberList

_PAGE: Final = 256
_PAGES_MAX: Final = 32  # Limits a scan to about 0.1 s, because it blocks the core's event loop.
_NEWEST_INDEX: Final = 2**64
_CACHE_FACTOR: Final = 10  # A negative result is cached for this multiple of the scan's duration.


class Quorum(NamedTuple):
    """A blob has enough replicas if ``size`` of ``nodes`` hold it."""

    nodes: frozenset[NodeId]
    size: int


class ShortfallCache:
    """Briefly caches the result that too few members hold every blob.

    Without the cache, the leader would spend all its time scanning when thousands of blobs are
    lost. A positive result is never cached, because a removal must be based on the current state.
    """

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._cached_for: MemberList | None = None
        self._complete = frozenset[NodeId]()
        self._until = 0.0

    def whole(self, rest: MemberList, scan: Callable[[], frozenset[NodeId]]) -> frozenset[NodeId]:
        """Return the members of ``rest`` that hold every blob, as computed by ``scan``."""
        began = self._clock.monotonic()
        if rest != self._cached_for or began >= self._until:
            self._complete = scan()
            now = self._clock.monotonic()
            self._cached_for = rest if len(self._complete) < rest.blob_majority else None
            self._until = now + _CACHE_FACTOR * (now - began)
        return self._complete


def misses_only_lost(
    view: View, node: NodeId, owed: int, *, others: frozenset[NodeId], lost: int | None
) -> bool:
    """Return whether none of ``others`` holds any of the ``owed`` blobs that ``node`` is missing.

    ``lost`` is the number of blobs that none of ``others`` holds, or None if they have not been
    counted. It replaces the scan for long lists, because this function is called too often to read
    many rows.
    """
    if owed >= _PAGE:
        return owed == lost
    return owed > 0 and holds_all_before(view, node, _NEWEST_INDEX, others=others)


def holds_all_before(
    view: View,
    node: NodeId,
    index: int,
    *,
    others: frozenset[NodeId],
    if_many: bool = False,
    quorum: Quorum | None = None,
) -> bool:
    """Return whether ``node`` holds every blob that entered the catalog before log ``index``.

    ``node`` must have had a full inventory comparison. Later blobs are ignored, because writes
    never stop and each new blob already has a write quorum among the remaining members. A blob id
    encodes the lowest index at which the blob can have been committed, so one missing blob with an
    older id makes the result False. A missing blob is ignored if none of ``others``, the possible
    sources, holds it.

    - ``if_many``: the result if the scan reaches its limit and has seen only ignored blobs.
    - ``quorum``: blobs that this quorum already holds are ignored too.
    """
    after = b""
    for _ in range(_PAGES_MAX):
        page = view.owed(node, after=after, limit=_PAGE)
        for row in page:
            if first_index_of(row.blob) >= index:
                return True  # Rows are sorted by blob id, so all further rows are newer too.
            holders = frozenset(view.holders(row.blob))
            is_safe = quorum is not None and len(quorum.nodes & holders) >= quorum.size
            if others & holders and not is_safe:
                return False
        if len(page) < _PAGE:
            return True
        after = page[-1].blob
    return if_many
