"""Finds the lost objects that a rollback would meet, for its preview and for older clusters."""

import asyncio
from functools import partial
from itertools import islice
from typing import Final

from sos.base.features import LEVEL_TRUSTED_TIME
from sos.base.limits import LIST_KEYS_MAX
from sos.catalog.rules.history.lost_objects import Losses
from sos.catalog.rules.history.reads import Difference, DiffPage
from sos.catalog.schema.results import Rejection
from sos.catalog.schema.snapshots.bucket_tasks import LostObject
from sos.catalog.store.reading.views import View
from sos.service.buckets.snapshots import BucketCall, SnapshotService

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


async def find_unprotected_key(
    service: SnapshotService, call: BucketCall, snapshot: str, prefix: str
) -> str | None:
    """Return a key whose readable object a rollback would replace with a lost one.

    From feature level 21 on there is none, because apply keeps such objects. Below it, apply must
    decide as older members do, so the rollback must not start.
    """
    is_exposed = await call.session.read(
        lambda view: view.level() < LEVEL_TRUSTED_TIME and _may_have_losses(view)
    )
    cursor = b"" if is_exposed else None
    while cursor is not None:
        page = await service.diff(
            call, snapshot, None, prefix=prefix, cursor=cursor, limit=LIST_KEYS_MAX
        )
        if isinstance(page, Rejection):
            return None  # Apply rejects the rollback too, or repeats its earlier result.
        for lost in (await lost_in_diff(call, page)).values():
            if lost.is_kept:  # The key's current object is readable.
                return lost.key
        cursor = page.cursor
    return None


def _lost_object(difference: Difference, view: View) -> LostObject | None:
    key, first, second = difference
    return Losses(view).of_rollback(key, current=second, restored=first)


def _may_have_losses(view: View) -> bool:
    """Return False if the index of holders shows, without a scan, that no blob is lost."""
    holder_sets = list(islice(view.holder_sets(), _HOLDER_SETS_MAX))
    if not view.has_holder_index() or len(holder_sets) == _HOLDER_SETS_MAX:
        return True
    redundancy = Losses(view).redundancy
    return any(redundancy.of(row.scheme).is_lost(row.holders) for row in holder_sets)
