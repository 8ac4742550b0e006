"""Counts blobs that too few of some nodes hold, for `sos status`: a job of the leader's core."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable, Sequence
from typing import TYPE_CHECKING, Any, Final, Protocol, TypeVar

if TYPE_CHECKING:
    from sos.catalog.schema.model import BlobRecord, NodeId
    from sos.catalog.store.views import View

_Found = TypeVar("_Found")
_ROWS: Final = 256  # at a time: a gateway answers nobody for the millisecond that they take
# Between two of these: a tenth of one core, and a million blobs within a minute.
_PAUSE_S: Final = 0.01


class Catalog(Protocol):
    """What is needed of ``sos.service.catalog_client.CatalogAccess``."""

    def peek(self, query: Callable[[View], _Found], /) -> _Found: ...


async def count_copies(
    catalog: Catalog,
    *,
    nodes: Sequence[NodeId],
    staying: Sequence[NodeId],
    away: Sequence[NodeId],
    quorum: int,
    is_compared: bool,
) -> dict[str, Any]:
    """``at_risk``: blobs on fewer than ``quorum`` of ``staying``; ``unreachable``: on none of ``nodes``.

    Of the unreachable ones, ``lost``: on none of ``away`` either; ``held``: how many each of ``away`` has.
    ``is_compared``: all of ``nodes`` were, so what one of them lacks stands in its owed list, and only those are read.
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
        await asyncio.sleep(_PAUSE_S)


def _rows_after(after: bytes) -> Callable[[View], list[BlobRecord]]:
    return lambda view: view.blobs(after, _ROWS)


async def _owed(catalog: Catalog, nodes: Sequence[NodeId]) -> AsyncIterator[BlobRecord]:
    """Each blob that one of ``nodes`` owes, once: from the list of the first of them that lacks it."""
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
            await asyncio.sleep(_PAUSE_S)


def _owed_after(
    node: NodeId, after: bytes
) -> Callable[[View], tuple[list[BlobRecord], bytes | None]]:
    """Records of a page of what ``node`` owes, and where the next page begins; None: there is none."""

    def query(view: View) -> tuple[list[BlobRecord], bytes | None]:
        owed = view.owed(node, after, _ROWS)
        records = [view.blob_file(row.blob) for row in owed]
        last = owed[-1].blob if len(owed) == _ROWS else None
        return [record for record in records if record is not None], last

    return query
