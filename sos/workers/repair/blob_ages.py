"""Determines which blobs are old enough to be encoded, from the log index in their ids.

An age mark records the applied index at a wall-clock time. The marks are in the catalog, so they
survive a change of leader. They use the leader's clock, and a wrong clock only makes the encoding
early or late.
"""

from collections.abc import Sequence
from typing import Final

from sos.base.timing.clock import Clock
from sos.catalog.rules.replicas.placement import placement_policy
from sos.catalog.schema.replicas.erasure import AgeMark, AgeMarks, RecordAgeMarks
from sos.catalog.schema.replicas.erasure_tables import AGE_MARKS
from sos.service.catalog_access.client import CatalogClient

_STEPS: Final = 16  # A blob is encoded up to a sixteenth of the age late.
_MARKS_MAX: Final = 2 * _STEPS  # This limit is reached only if the age or the clock changes.


async def settled_index(access: CatalogClient, clock: Clock) -> int:
    """Return a log index such that every upload that began before it is old enough.

    Commits a mark if one is due. Raises: Unavailable, OutcomeUnknown.
    """
    age_ms = 1000 * access.peek(placement_policy).erasure_after_s
    stored, index = access.peek(
        lambda view: (view.get(AGE_MARKS, None) or AgeMarks(), view.applied_index)
    )
    if not age_ms:
        return index
    now = AgeMark(time_ms=max(clock.wall_ms(), 0), index=index)
    marked_through = max((mark.index for mark in stored.marks), default=0).to_bytes(8)
    has_unmarked = bool(access.peek(lambda view: view.encodable_ids(marked_through, 1)))
    marks = next_marks(stored.marks, now, age_ms, has_unmarked=has_unmarked)
    if marks != stored.marks:
        await access.propose(RecordAgeMarks(state=AgeMarks(marks=marks)))
    return max((mark.index for mark in marks if now.time_ms - mark.time_ms >= age_ms), default=0)


def next_marks(
    marks: Sequence[AgeMark], now: AgeMark, age_ms: int, *, has_unmarked: bool
) -> tuple[AgeMark, ...]:
    """Return the marks to store, which end with ``now`` if a new mark is needed.

    A mark is needed once in each step while there are blobs above the last mark. It also replaces
    any marks that lie in the future because the clock went back. Of the marks that have reached the
    age, only the newest is kept.
    """
    past = [mark for mark in marks if mark.time_ms <= now.time_ms]
    is_due = has_unmarked and (not past or now.time_ms - past[-1].time_ms >= age_ms / _STEPS)
    if not is_due and len(past) == len(marks):
        return tuple(marks)
    matured = [mark for mark in past if now.time_ms - mark.time_ms >= age_ms]
    return (*matured[-1:], *past[len(matured) :], now)[-_MARKS_MAX:]
