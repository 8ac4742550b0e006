"""Before a member leaves, those who stay are looked at anew: the catalog counts a copy until somebody misses it (docs/decisions/0104)."""

from __future__ import annotations

from collections.abc import Set
from typing import Final

from sos.base.limits import MIB
from sos.catalog.schema.model import NodeId
from sos.cluster.membership.promotion import Look
from sos.cluster.schedulers.resync import CatchUp
from sos.cluster.schedulers.scrub import Scrubs
from sos.raft.members import MemberList

_ATTEMPTS_MAX: Final = 2  # a gateway may die in one


class LastLook:
    """Of the leader, once for each removal."""

    def __init__(self, catch_up: CatchUp, scrubs: Scrubs) -> None:
        self._catch_up = catch_up
        self._scrubs = scrubs
        self._about: tuple[str | None, Set[str]] | None = None
        self._is_alone = False
        self._attempts = 0

    def reset(self) -> None:
        """This node leads no longer, or only now."""
        self._about, self._is_alone, self._attempts = None, False, 0

    def begin(self, staying: Set[NodeId]) -> None:
        """Have them compared again. One alone, which is this node then, also reads all that it has: no other copy will be left."""
        self._is_alone = len(staying) == 1
        self._attempts += 1
        self._catch_up.compare_again(staying)
        if self._is_alone:
            self._scrubs.start_here()

    def state(self, asked: str | None, members: MemberList) -> Look:
        """How far it is for the member whose removal is ``asked`` for, or that is marked; any other look counts no more.

        Comparisons are waited for as all others are.
        """
        marked = next((member.name for member in members.members if member.leaving), None)
        if (about := (asked or marked, members.nodes)) != self._about:
            self.reset()
            self._about = about
        if not self._is_alone:
            return Look(is_due=not self._attempts)
        scrub = self._scrubs.own()
        if not scrub["is_done"] and scrub.get("reads") == "nothing":
            return Look(read_mib=scrub["last_bytes"] // MIB, unrepaired=scrub["unrepaired"])
        if not scrub["is_done"]:
            return Look(read_mib=scrub.get("bytes_done", 0) // MIB, eta_s=scrub.get("eta_s"))
        if scrub["error"] is not None:
            return Look(is_due=self._attempts < _ATTEMPTS_MAX, trouble=scrub["error"])
        count = scrub.get("last_unreadable")
        return Look(trouble=f"{count} are `scrub.replica.unreadable` in its log" if count else None)
