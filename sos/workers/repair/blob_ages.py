"""Tells which blobs have reached the age for encoding, from the log index in their ids.

The marks from time to index are in the catalog, so an age can exceed any leader's term. They use
the leader's wall clock. A wrong clock only makes the encoding early or late.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING, Final

from sos.catalog.rules.placement import placement_policy
from sos.catalog.schema.replicas.erasure import AgeMark, AgeMarks, RecordAgeMarks
from sos.catalog.schema.replicas.erasure_tables import AGE_MARKS

if TYPE_CHECKING:
    from sos.base.timing.clock import Clock
    from sos.service.catalog_access.client import CatalogClient

_STEPS: Final = 16  # A blob is encoded up to a sixteenth of the age late.
_MARKS_MAX: Final = 2 * _STEPS  # Only changes of the age or of the clock lead to so many.


async def settled_index(access: CatalogClient, clock: Clock) -> int:
    """Return a log index such that every upload that began before it is old enough.

    Commits a mark if one is due. Raises: Unavailable, OutcomeUnknown.
    """
    age_ms = 1000 * access.peek(placement_policy).erasure_after_s
    stored, index = access.peek(lambda v: (v.get(AGE_MARKS, None) or AgeMarks(), v.applied_index))
    if not age_ms:
        return index
    now = AgeMark(time_ms=max(clock.wall_ms(), 0), index=index)
    marked = max((one.index for one in stored.marks), default=0).to_bytes(8)
    has_unmarked = bool(access.peek(lambda view: view.encodable_ids(marked, 1)))
    marks = next_marks(stored.marks, now, age_ms, has_unmarked=has_unmarked)
    if marks != stored.marks:
        await access.propose(RecordAgeMarks(state=AgeMarks(marks=marks)))
    return max((one.index for one in marks if now.time_ms - one.time_ms >= age_ms), default=0)


def next_marks(
    marks: Sequence[AgeMark], now: AgeMark, age_ms: int, *, has_unmarked: bool
) -> tuple[AgeMark, ...]:
    """Add ``now`` if newer blobs need a mark, or in place of marks that lie in the future."""
    past = [one for one in marks if one.time_ms <= now.time_ms]
    is_due = has_unmarked and (not past or now.time_ms - past[-1].time_ms >= age_ms / _STEPS)
    if not is_due and len(past) == len(marks):
        return tuple(marks)
    old = [one for one in past if now.time_ms - one.time_ms >= age_ms]
    return (*old[-1:], *past[len(old) :], now)[-_MARKS_MAX:]
