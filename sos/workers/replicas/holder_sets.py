"""Reads the sets of the holder index in a gateway, without keeping its clients waiting."""

import asyncio
from collections.abc import AsyncIterator
from functools import partial
from typing import Final

from sos.catalog.schema.replicas.holder_sets import HOLDER_SETS, HolderSet
from sos.catalog.store.reading.views import View
from sos.service.catalog_access.client import CatalogClient

_ROWS: Final = 256  # A page blocks the gateway for about a millisecond.
_PAUSE_S: Final = 0.001  # The pause after each page leaves half of the gateway's time to clients.


async def all_holder_sets(catalog: CatalogClient) -> list[HolderSet]:
    return [holder_set async for holder_set in holder_sets(catalog)]


async def holder_sets(catalog: CatalogClient) -> AsyncIterator[HolderSet]:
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
