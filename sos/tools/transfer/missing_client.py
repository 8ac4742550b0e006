"""The client of the routes that find a cluster's missing blobs and store them again.

Every method retries while the cluster is unavailable, and raises as ``BulkClient.call`` does.
"""

import json
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Mapping, Sequence
from functools import partial
from tempfile import TemporaryFile
from typing import IO

from msgspec import Struct

from sos.catalog.schema.model import BlobId
from sos.service.ingest.messages import Outcome
from sos.tools.transfer.bulk_client import BulkClient, BulkInterrupted, ClientCall
from sos.tools.transfer.export_client import BodyRef
from sos.tools.transfer.ingest_client import receive_outcomes

_Pages = Callable[[], Iterable[Sequence[BlobId]]]


class ClusterFacts(Struct, frozen=True):
    lineage: str  # As in a backup's manifest.
    blob_count: int


class ObjectName(Struct, frozen=True):
    bucket: str
    key: str
    version_id: str  # "" for an unfinished upload.
    snapshots: list[str] | None  # Only for a before-image.


class MissingClient:
    """Makes the ``missing.*`` calls."""

    def __init__(self, bulk: BulkClient) -> None:
        self._bulk = bulk

    async def cluster(self) -> ClusterFacts:
        return ClusterFacts(*await self._bulk.request("missing.cluster", []))

    async def blobs(self) -> AsyncIterator[tuple[list[BodyRef], int]]:
        """Yield batches of missing blobs, each with the number of blobs that were checked."""
        after = b""
        backoff = self._bulk.backoff()
        while True:
            try:
                async with self._bulk.call("missing.blobs", [after]) as call:
                    await call.finish()
                    while isinstance(message := await call.receive(), list):
                        missing, checked_count, after = message
                        backoff = self._bulk.backoff()
                        yield [BodyRef(*fields) for fields in missing], checked_count
                    return
            except BulkInterrupted as error:
                await backoff.wait(error)

    async def objects(self, pages: _Pages) -> AsyncIterator[ObjectName]:
        """Yield the versions, before-images and unfinished uploads that use some blobs.

        ``pages`` yields their ids in ascending order.
        """
        with TemporaryFile("w+", encoding="ascii") as names:  # A retry must not repeat names.
            await self._bulk.retrying(partial(self._write_names, pages, names))
            names.seek(0)
            for line in names:
                yield ObjectName(*json.loads(line))

    async def _write_names(self, pages: _Pages, names: IO[str]) -> None:
        names.seek(0)
        names.truncate()
        async with self._bulk.call("missing.names", []) as call:
            for page in pages():
                await call.send_message(list(page))
            await call.finish()
            while isinstance(message := await call.receive(), list):
                names.write(f"{json.dumps(message)}\n")

    async def store(
        self, send: Callable[[ClientCall], Awaitable[None]], room_bytes: Mapping[str, int]
    ) -> list[Outcome]:
        """Store the blobs that ``send`` writes to the call, and return the outcome of each.

        A blob avoids the members that have too little ``room_bytes`` for it.
        """

        async def attempt() -> list[Outcome]:
            async with self._bulk.call("missing.store", [dict(room_bytes)]) as call:
                await send(call)
                return await receive_outcomes(call)

        return await self._bulk.retrying(attempt)
