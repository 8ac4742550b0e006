"""Who holds all that a leaving member may hold: then it may go (protocols.md 3.6)."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final, NamedTuple

from sos.base.clock import Clock
from sos.catalog.schema.keys import first_index_of
from sos.catalog.schema.model import NodeId
from sos.catalog.store.views import View
from sos.raft.members import MemberList

_PAGE: Final = 256
_PAGES_MAX: Final = 32  # this runs in the core's loop: about 0.1 s
_NEWEST_INDEX: Final = 2**64
_REST_TIMES: Final = 10  # as long as a look took


class Quorum(NamedTuple):
    """So many of ``nodes`` are enough holders of a blob."""

    nodes: frozenset[NodeId]
    size: int


class TooFew:
    """Remembers for a while that too few hold all: where thousands of blobs are lost, looking would be all that the leader does.

    That enough do is never remembered: a member goes by what is so now.
    """

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._of: MemberList | None = None
        self._whole = frozenset[NodeId]()
        self._until = 0.0

    def whole(self, rest: MemberList, look: Callable[[], frozenset[NodeId]]) -> frozenset[NodeId]:
        """Those of ``rest`` that hold all, as ``look`` finds them."""
        began = self._clock.monotonic()
        if rest != self._of or began >= self._until:
            self._whole = look()
            now = self._clock.monotonic()
            self._of = rest if len(self._whole) < rest.majority else None
            self._until = now + _REST_TIMES * (now - began)
        return self._whole


def owes_only_lost(
    view: View, node: NodeId, owed: int, *, others: frozenset[NodeId], lost: int | None
) -> bool:
    """Whether none of ``others`` has any of the ``owed`` blobs that ``node`` owes.

    ``lost``: how many blobs none of them has, if that was counted: this is asked too often to read many rows.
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
    """Whether ``node``, which was compared in full, holds every blob that was named before ``index``.

    What it owes of later ones does not matter: a write goes on all the time, and each new blob has its quorum of
    members that stay. A blob id tells from which index on it can have been named, so one that is owed and older
    is enough to say no; unless none of ``others`` (who could still give it) has it either: it comes from nobody.
    ``if_many``: the answer where that holds for more blobs than are looked at. ``quorum``: nor is it asked for what they hold.
    """
    after = b""
    for _ in range(_PAGES_MAX):
        page = view.owed(node, after=after, limit=_PAGE)
        for row in page:
            if first_index_of(row.blob) >= index:
                return True  # in order of blob id: so are all after it
            holders = frozenset(view.holders(row.blob))
            is_safe = quorum is not None and len(quorum.nodes & holders) >= quorum.size
            if others & holders and not is_safe:
                return False
        if len(page) < _PAGE:
            return True
        after = page[-1].blob
    return if_many
