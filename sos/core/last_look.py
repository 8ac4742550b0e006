"""Before a member leaves, those who stay are looked at anew: the catalog counts a copy until somebody misses it (docs/decisions/0104)."""

from __future__ import annotations

from collections.abc import Set

from sos.catalog.model import NodeId
from sos.core.admission import Look
from sos.core.catchup import CatchUp
from sos.core.scrubs import Scrubs
from sos.limits import MIB


class LastLook:
    """Of the leader, once for each removal that a person asks for."""

    def __init__(self, catch_up: CatchUp, scrubs: Scrubs) -> None:
        self._catch_up = catch_up
        self._scrubs = scrubs
        self._leaver: str | None = None
        self._staying: Set[NodeId] = frozenset()

    def follow(self, leaver: str | None) -> None:
        """``leaver``: the name of whoever is to be removed now; a look for another one counts no more."""
        if leaver != self._leaver:
            self._leaver, self._staying = leaver, frozenset()

    def begin(self, staying: Set[NodeId]) -> None:
        """Have them compared again. One alone, which is this node then, also reads all that it has: no other copy will be left."""
        self._staying = staying
        self._catch_up.compare_again(staying)
        if len(staying) == 1:
            self._scrubs.start_here()

    def state(self) -> Look:
        """How far it is; comparisons are waited for as any others are."""
        if len(self._staying) != 1:
            return Look(is_due=not self._staying)
        scrub = self._scrubs.own()
        if not scrub["is_done"]:
            read_mib = scrub.get("bytes_done", 0) // MIB
            return Look(read_mib=read_mib, eta_s=scrub.get("eta_s"))
        return Look(is_due=scrub["error"] is not None, unreadable=scrub.get("last_unreadable", 0))
