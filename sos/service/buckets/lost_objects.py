"""Finds the lost objects that a rollback would meet, for its preview."""

import asyncio
from functools import partial
from itertools import islice
from typing import Final

from sos.catalog.rules.history.lost_objects import Losses
from sos.catalog.rules.history.reads import Difference, DiffPage
from sos.catalog.schema.snapshots.bucket_tasks import LostObject
from sos.catalog.store.reading.views import View
from sos.service.buckets.snapshots import BucketCall

_HOLDER_SETS_MAX: Final = 1000  # With more, it is quicker to look at the objects.


async def lost_in_diff(call: BucketCall, page: DiffPage) -> dict[str, LostObject]:
    """Return the keys of ``page`` whose object in the first state is lost."""
    found: dict[str, LostObject] = {}
    if call.session.peek(_may_have_losses):
        for difference in page.differences:
            if lost := call.session.peek(partial(_lost_object, difference)):
                found[lost.key] = lost
            await asyncio.sleep(0)  # An object can have 10,000 parts.
    return found


def _lost_object(difference: Difference, view: View) -> LostObject | None:
    key, first, second = difference
    return Losses(view).of_rollback(key, current=second, restored=first)


def _may_have_losses(view: View) -> bool:
    """Return False if the index of holders shows, without a scan, that no blob is lost."""
    holder_sets = list(islice(view.holder_sets(), _HOLDER_SETS_MAX))
    if len(holder_sets) == _HOLDER_SETS_MAX:
        return True
    redundancy = Losses(view).redundancy
    return any(redundancy.of(row.scheme).is_lost(row.holders) for row in holder_sets)
