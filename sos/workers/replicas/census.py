"""The job that takes a census for the leader, whose core must not read all holder sets."""

from __future__ import annotations

import asyncio
from functools import partial
from typing import TYPE_CHECKING, Final, NamedTuple

from msgspec import field

from sos.catalog.census import Census, Scope, Tally, estimate_room
from sos.catalog.schema.keys import first_index_of
from sos.catalog.schema.model import NodeId
from sos.link.jobs import Job
from sos.workers.replicas.unindexed import holder_sets

if TYPE_CHECKING:
    from sos.catalog.schema.replicas.holder_sets import HolderSet
    from sos.catalog.store.views import View
    from sos.service.catalog_access.client import CatalogClient

_PAGE_SETS: Final = 64  # The sets that are counted between two yields to client requests.


class Counted(NamedTuple):
    census: Census
    applied_index: int  # The census includes at least the entries up to here.
    short_from_index: int = 0  # No upload of an under-replicated blob began before this index.


class TakeCensus(Job[None, Counted], frozen=True):
    """Count the blobs, and estimate whether those of ``to_remove`` fit into ``room_bytes``."""

    scope: Scope
    to_remove: NodeId | None = None
    room_bytes: dict[NodeId, int] = field(default_factory=dict)

    async def run(self, catalog: CatalogClient) -> Counted:
        index = catalog.peek(lambda view: view.applied_index)
        redundancy = self.scope.redundancy()
        tally = Tally(self.scope)
        is_compared = all(one.is_compared for one in self.scope.members if one.is_reachable)
        sets = await holder_sets(catalog, redundancy.reachable if is_compared else ())
        short_from = index
        for start in range(0, len(sets), _PAGE_SETS):
            page = sets[start : start + _PAGE_SETS]
            tally.add(page)
            short = [
                one for one in page if redundancy.of(one.scheme).is_under_replicated(one.holders)
            ]
            short_from = min(short_from, catalog.peek(partial(_oldest_upload, short)))
            await asyncio.sleep(0)
        census = tally.census()
        remaining = self.scope.redundancy(without=self.to_remove)
        if self.to_remove is not None and remaining.usable <= self.room_bytes.keys():
            placed = (one for one in sets if not remaining.of(one.scheme).is_full_replication)
            held = [one for one in placed if self.to_remove in one.holders]
            census.room[self.to_remove] = estimate_room(held, remaining, self.room_bytes)
        return Counted(census, index, short_from)


def _oldest_upload(sets: list[HolderSet], view: View) -> int:
    """Return the index at which the oldest upload in ``sets`` began, or 0 if that is unknown."""
    if not view.has_holder_index():
        return 0
    oldest = [
        record
        for one in sets
        for record in view.blobs_held_by(one.holders, limit=1, scheme=one.scheme)
    ]
    return min((first_index_of(record.blob) for record in oldest), default=view.applied_index)
