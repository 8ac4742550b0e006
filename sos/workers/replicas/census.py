"""Counts the blobs by their redundancy, for the leader.

The job runs in a gateway, because reading all holder sets would stall the core.
"""

import asyncio
from functools import partial
from typing import TYPE_CHECKING, Final, NamedTuple

from msgspec import field

from sos.catalog.census import Census, Scope, Tally, estimate_room
from sos.catalog.schema.keys import first_index_of
from sos.catalog.schema.model import NodeId
from sos.catalog.schema.replicas.holder_sets import HolderSet
from sos.catalog.store.reading.views import View
from sos.link.jobs import Job
from sos.workers.replicas.holder_sets import all_holder_sets

if TYPE_CHECKING:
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
        sets = await all_holder_sets(catalog)
        short_from = index
        for start in range(0, len(sets), _PAGE_SETS):
            page = sets[start : start + _PAGE_SETS]
            tally.add(page)
            under_replicated = [
                holder_set
                for holder_set in page
                if redundancy.of(holder_set.scheme).is_under_replicated(holder_set.holders)
            ]
            short_from = min(short_from, catalog.peek(partial(_oldest_upload, under_replicated)))
            await asyncio.sleep(0)
        census = tally.census()
        # The estimate needs the free space of every member that could take the replicas.
        remaining = self.scope.redundancy(without=self.to_remove)
        if self.to_remove is not None and remaining.usable <= self.room_bytes.keys():
            placed = (
                holder_set
                for holder_set in sets
                if not remaining.of(holder_set.scheme).is_full_replication
            )
            to_relocate = [
                holder_set for holder_set in placed if self.to_remove in holder_set.holders
            ]
            census.room[self.to_remove] = estimate_room(to_relocate, remaining, self.room_bytes)
        return Counted(census, index, short_from)


def _oldest_upload(sets: list[HolderSet], view: View) -> int:
    """Return the index at which the oldest upload in ``sets`` began."""
    oldest = [
        record
        for holder_set in sets
        for record in view.blobs_held_by(holder_set.holders, limit=1, scheme=holder_set.scheme)
    ]
    return min((first_index_of(record.blob) for record in oldest), default=view.applied_index)
