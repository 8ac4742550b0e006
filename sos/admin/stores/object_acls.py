"""Searches a bucket for objects with ACLs. It pauses often, because Raft shares the event loop."""

import asyncio
from collections.abc import Callable, Mapping
from typing import Final

from sos.catalog.schema.model import BucketRecord
from sos.catalog.store.environment import Transaction
from sos.catalog.store.listing.list_acls import AclPage, AclPosition, list_acls, list_upload_acls
from sos.catalog.store.reading.views import ViewSource
from sos.s3.access.permissions import BucketRules
from sos.s3.access.reports.exposure import ObjectAcls

# The versions that a search examines: in a report on one bucket's access, and in any other.
THOROUGH_ROWS: Final = 200_000
QUICK_ROWS: Final = 2_000
_ROWS_PER_PAUSE: Final = 250


async def search_object_acls(
    store: ViewSource, rules: BucketRules, context: Mapping[str, str], rows_max: int
) -> ObjectAcls:
    """Examine up to ``rows_max`` uploads and as many versions, unless ACLs are disabled."""
    found = ObjectAcls()
    if rules.has_acls:
        # Uploads come first, so an upload that completes meanwhile is found as a version.
        await _search(list_upload_acls, found, store, rules, context, rows_max)
        found.is_unfinished = bool(found.public_key)
        await _search(list_acls, found, store, rules, context, rows_max)
    return found


async def _search(
    list_page: Callable[[Transaction, BucketRecord, AclPosition, int], AclPage],
    found: ObjectAcls,
    store: ViewSource,
    rules: BucketRules,
    context: Mapping[str, str],
    rows_left: int,
) -> None:
    position: AclPosition | None = AclPosition()
    while position is not None:
        with store.view() as view:
            if (bucket := view.bucket(rules.name)) is None:
                break
            if rows_left < 0:
                found.is_complete = False
                break
            versions, position = list_page(view.transaction, bucket, position, _ROWS_PER_PAUSE)
        rows_left -= _ROWS_PER_PAUSE
        for key, record in versions:
            if found.add(rules, key, record, context):
                await asyncio.sleep(0)
        await asyncio.sleep(0)
