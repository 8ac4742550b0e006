"""Compatibility with a catalog that has no complete holder index, as before feature level 10.

Under full replication, such a catalog has a row for each replica that a member is missing. This
module presents those rows in the terms of the index. At level 10 the rows are gone, and only each
member's counters remain. It runs in a gateway, and reads in pages.
"""

import asyncio
from collections import Counter
from collections.abc import AsyncIterator, Callable, Collection
from functools import partial
from typing import TYPE_CHECKING, Final

from sos.catalog.schema.model import BlobId, BlobRecord, NodeId
from sos.catalog.schema.replicas.holder_sets import HOLDER_SETS, HolderSet
from sos.catalog.store.reading.views import View

if TYPE_CHECKING:
    from sos.service.catalog_access.client import CatalogClient

_ROWS: Final = 256  # A page blocks the gateway for about a millisecond.
_PAUSE_S: Final = 0.001  # The pause after each page leaves half of the gateway's time to clients.


async def holder_sets(catalog: CatalogClient, compared: Collection[NodeId] = ()) -> list[HolderSet]:
    """Return the holder sets of all blobs, from the index if it is complete.

    Without the index, this reads every blob row. The caller can avoid that by naming ``compared``
    members, whose missing-replica rows an inventory comparison has completed. Only those rows are
    then read. All other blobs form one set with exactly these members, although further members may
    hold them too.

    The rows are read in pages. A blob that gains a replica meanwhile can be counted twice, and a
    blob that loses a replica can be missed.
    """
    if catalog.peek(View.has_holder_index):
        return [holder_set async for holder_set in indexed_sets(catalog)]
    reads_rows = bool(compared) and catalog.peek(View.lists_missing_replicas)
    nodes = tuple(sorted(compared))
    blob_counts: Counter[tuple[NodeId, ...]] = Counter()
    size_bytes: Counter[tuple[NodeId, ...]] = Counter()
    records = _missing_on_any(catalog, nodes) if reads_rows else all_blobs(catalog)
    async for record in records:
        blob_counts[record.holders] += 1
        size_bytes[record.holders] += record.size_bytes
    if reads_rows:
        totals = catalog.peek(View.counters)
        blob_counts[nodes] = totals.blob_count - blob_counts.total()
        size_bytes[nodes] = max(totals.blob_bytes - size_bytes.total(), 0)
    return [
        HolderSet(holders=holders, blob_count=count, size_bytes=size_bytes[holders])
        for holders, count in blob_counts.items()
        if count > 0
    ]


def missing_on(catalog: CatalogClient, node: NodeId) -> AsyncIterator[BlobRecord]:
    """Yield the blobs for which ``node`` has a missing-replica row, in order of id."""
    return _paged(catalog, partial(missing_page, node=node))


def missing_page(view: View, *, node: NodeId, after: bytes, limit: int) -> list[BlobRecord]:
    records = (view.blob_file(row.blob) for row in view.missing_replica_rows(node, after, limit))
    return [record for record in records if record is not None]


async def oldest_missing(
    catalog: CatalogClient, node: NodeId, is_lost: Callable[[Collection[NodeId]], bool]
) -> AsyncIterator[tuple[HolderSet, BlobId]]:
    """Yield a holder set for each blob that ``node`` lacks, up to the first that is not lost."""
    async for record in missing_on(catalog, node):
        holder_set = HolderSet(holders=record.holders, blob_count=1, size_bytes=record.size_bytes)
        yield holder_set, record.blob
        if not is_lost(record.holders):
            return


def all_blobs(catalog: CatalogClient) -> AsyncIterator[BlobRecord]:
    """Yield all blobs in order of id."""
    return _paged(catalog, View.blobs)


async def _missing_on_any(
    catalog: CatalogClient, nodes: tuple[NodeId, ...]
) -> AsyncIterator[BlobRecord]:
    """Yield each blob that any of ``nodes`` lacks, once, from the first such node's rows."""
    for node in nodes:
        async for record in missing_on(catalog, node):
            lacking = (member for member in nodes if member not in record.holders)
            if next(lacking, None) == node:
                yield record


async def _paged(
    catalog: CatalogClient, read_page: Callable[..., list[BlobRecord]]
) -> AsyncIterator[BlobRecord]:
    after = b""
    while page := catalog.peek(partial(read_page, after=after, limit=_ROWS)):
        for record in page:
            yield record
        if len(page) < _ROWS:
            return
        after = page[-1].blob
        await asyncio.sleep(_PAUSE_S)


async def indexed_sets(catalog: CatalogClient) -> AsyncIterator[HolderSet]:
    """Yield the sets of the holder index."""
    # Read all rows in one view, and only decode them in pages. Between two views, a blob could move
    # to a set that was already read, and the removal of a member would overlook that blob.
    rows = catalog.peek(lambda view: list(view.scan_rows(HOLDER_SETS.prefix, HOLDER_SETS.prefix)))

    # This runs as a catalog query, so that a corrupt row is reported to the core.
    def decode(start: int, _: View) -> list[HolderSet]:
        return [HOLDER_SETS.decode(*row) for row in rows[start : start + _ROWS]]

    for start in range(0, len(rows), _ROWS):
        if start:
            await asyncio.sleep(_PAUSE_S)
        for holder_set in catalog.peek(partial(decode, start)):
            yield holder_set
