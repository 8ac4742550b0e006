"""One copy of a blob at a time: after a change of leaders two ask for it, and the second goes on with the first's."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, Collection
from contextlib import asynccontextmanager

from sos.catalog.model import BlobId


class CopiesUnderWay:
    """The blobs that one process is bringing to its disk, alone or in bundles."""

    def __init__(self) -> None:
        self._ends: dict[BlobId, asyncio.Event] = {}

    @asynccontextmanager
    async def alone(self, blob_ids: Collection[BlobId]) -> AsyncGenerator[None, None]:
        """Waits until nobody else copies any of them; all are taken at once, so no two wait for each other."""
        while others := [self._ends[blob_id] for blob_id in blob_ids if blob_id in self._ends]:
            await others[0].wait()
        ended = asyncio.Event()
        taken = dict.fromkeys(blob_ids, ended)
        self._ends |= taken
        try:
            yield
        finally:
            for blob_id in taken:
                del self._ends[blob_id]
            ended.set()
