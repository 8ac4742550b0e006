"""Decides when the leader skips numbers (see ``sos.catalog.schema.numbering``)."""

from typing import Final

from sos.base.features import LEVEL_SAFE_DEFAULTS
from sos.base.timing.clock import Clock, IdSource
from sos.catalog.rules.numbering import numbering_of
from sos.catalog.schema.numbering import (
    RANDOM_SKIP_BYTES,
    SKIPPED_MAX,
    SkipNumbers,
    fresh_start,
    index_by_clock,
)
from sos.catalog.store.catalog_store import CatalogStore

# A virtual machine that is rolled back with its memory begins no new term. Only its clock jumps.
_PERIOD_MS: Final = 30_000


class NumberSkips:
    """Skips with the first write of each term, and then with one write in each period."""

    def __init__(self, store: CatalogStore, clock: Clock, ids: IdSource) -> None:
        self._store = store
        self._clock = clock
        self._ids = ids
        self._term = -1
        self._planned_ms = 0
        self._wanted = 0  # The skip that is not applied yet, or 0.

    def command_for_entry(self, term: int) -> SkipNumbers | None:
        """Return the command that must precede the writes in the leader's next entry, if any."""
        now_ms = self._clock.wall_ms()
        is_due = term != self._term or abs(now_ms - self._planned_ms) >= _PERIOD_MS
        if not (is_due or self._wanted):
            return None
        with self._store.view() as view:
            if view.level() < LEVEL_SAFE_DEFAULTS:
                return None  # The skip stays due for the first write after the level rises.
            numbering = numbering_of(view)
            if is_due:
                wanted = index_by_clock(now_ms) + numbering.lead - view.applied_index
                if term != self._term:
                    random = self._ids.random_bytes(RANDOM_SKIP_BYTES)
                    wanted = fresh_start(numbering.skipped, wanted, random)
                self._wanted = max(self._wanted, min(wanted, SKIPPED_MAX))
                self._term = term
                self._planned_ms = now_ms
        if self._wanted <= numbering.skipped:
            self._wanted = 0
            return None
        return SkipNumbers(skipped=self._wanted)
