"""Counts under-replicated blobs for ``sos status``. The leader's core requests this job."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable, Sequence
from typing import TYPE_CHECKING, Any, Final, Protocol, TypeVar

if TYPE_CHECKING:
    from sos.catalog.schema.model import BlobRecord, NodeId
    from sos.catalog.store.views import View

_Found = TypeVar("_Found")
_ROWS: Final = 256  # Rows per page. A page blocks the gateway for about a millisecond.
# The pause between pages. The job uses a tenth of a core and reads a million blobs a minute.
PAGE_PAUSE_S: Final = 0.01


class Catalog(Protocol):
    """The part of the catalog client that this job needs."""

    def peek(self, query: Callable[[View], _Found], /) -> _Found: ...


async def count_replicas(
    catalog: Catalog,
    *,
    nodes: Sequence[NodeId],
    staying: Sequence[NodeId],
    away: Sequence[NodeId],
    quorum: int,
    is_compared: bool,
) -> dict[str, Any]:
    """Count the blobs in each state.

    - ``at_risk``: held by fewer than ``quorum`` of ``staying``.
    - ``unreachable``: held by none of ``nodes``.
    - ``lost``: unreachable, and held by none of ``away`` either.
    - ``held``: for each of ``away``, how many unreachable blobs it holds.

    ``is_compared`` means that all ``nodes`` have had an inventory comparison. Their lists of
    missing replicas are then exact, and only those lists are read.
    """
    at_risk = unreachable = lost = 0
    held = dict.fromkeys(away, 0)
    async for record in _owed(catalog, nodes) if is_compared else _all(catalog):
        at_risk += sum(node in record.holders for node in staying) < quorum
        if any(node in record.holders for node in nodes):
            continue
        unreachable += 1
        there = [node for node in away if node in record.holders]
        lost += not there
        for node in there:
            held[node] += 1
    return {"at_risk": at_risk, "unreachable": unreachable, "lost": lost, "held": held}


async def _all(catalog: Catalog) -> AsyncIterator[BlobRecord]:
    after = b""
    while page := catalog.peek(_rows_after(after)):
        for record in page:
            yield record
        after = page[-1].blob
        await asyncio.sleep(PAGE_PAUSE_S)


def _rows_after(after: bytes) -> Callable[[View], list[BlobRecord]]:
    return lambda view: view.blobs(after, _ROWS)


async def _owed(catalog: Catalog, nodes: Sequence[NodeId]) -> AsyncIterator[BlobRecord]:
    """Yield each blob that any of ``nodes`` lacks, once, from the first such node's list."""
    for node in nodes:
        after = b""
        while True:
            page, last = catalog.peek(_owed_after(node, after))
            for record in page:
                if next((one for one in nodes if one not in record.holders), None) == node:
                    yield record
            if last is None:
                break
            after = last
            await asyncio.sleep(PAGE_PAUSE_S)


def _owed_after(
    node: NodeId, after: bytes
) -> Callable[[View], tuple[list[BlobRecord], bytes | None]]:
    """Return a query for a page of the blobs that ``node`` lacks, and the next position or None."""

    def query(view: View) -> tuple[list[BlobRecord], bytes | None]:
        owed = view.owed(node, after, _ROWS)
        records = [view.blob_file(row.blob) for row in owed]
        last = owed[-1].blob if len(owed) == _ROWS else None
        return [record for record in records if record is not None], last

    return query
