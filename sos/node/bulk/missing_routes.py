"""The bulk routes through which `sos restore` finds missing blobs and stores them again.

``sos.tools.transfer.missing_client`` is the client.
"""

from functools import partial
from io import BytesIO
from itertools import pairwise
from typing import Annotated, Final

import msgspec

from sos.admin.bulk.server import BulkCall, BulkServer
from sos.blob.store.inventory import SortedIds
from sos.catalog.schema.model import BlobId, NodeId
from sos.node.bulk.changes import changes_of
from sos.node.gateway_wiring.components import Gateway
from sos.s3.protocol.version_ids import version_id
from sos.service.ingest.replicas import ReplicaRestore
from sos.service.replicas.missing_blobs import MissingBlobs, affected_objects
from sos.service.services import Services

# Each write takes a connection to every target. The four calls of a restore then fit in the pool.
_WRITES_MAX: Final = 8
_Id = Annotated[bytes, msgspec.Meta(min_length=16, max_length=16)]
_Position = Annotated[bytes, msgspec.Meta(max_length=16)]


class MissingRoutes:
    """Serves the ``missing.*`` calls."""

    def __init__(self, gateway: Gateway, services: Services) -> None:
        self._catalog = gateway.access
        self._missing = MissingBlobs(
            gateway.access,
            members=gateway.members,
            files=gateway.files,
            peers=gateway.peers,
            reader=gateway.blob_reader,
        )
        self._new_restore = partial(
            ReplicaRestore,
            gateway.access,
            members=gateway.members,
            missing=self._missing,
            writer=services.placed_writer,
            encoder=services.encoder,
            notify=gateway.notices.late,
        )

    def serve(self, server: BulkServer) -> None:
        server.add_route("missing.cluster", self._cluster)
        server.add_route("missing.blobs", self._blobs)
        server.add_route("missing.names", self._names)
        server.add_route("missing.store", self._store)

    async def _cluster(self, call: BulkCall) -> None:
        await call.send_message(
            await self._catalog.read(
                lambda view: [view.formation().owner_id, view.counters().blob_count]
            )
        )

    async def _blobs(self, call: BulkCall) -> None:
        (after,) = msgspec.convert(call.arguments, tuple[_Position])
        async for page in self._missing.survey(after):
            missing = [[record.blob, record.size_bytes] for record in page.missing]
            await call.send_message([missing, page.checked_count, page.last])

    async def _names(self, call: BulkCall) -> None:
        joined = BytesIO()
        last = b""
        while (message := await call.receive()) is not None:
            ids = msgspec.convert(message, list[_Id])
            if any(earlier >= later for earlier, later in pairwise([last, *ids])):
                raise ValueError("the blob ids are not in ascending order")
            joined.writelines(ids)
            last = ids[-1] if ids else last
        blobs = SortedIds(joined.getvalue())
        secret = await self._catalog.read(lambda view: view.formation().token_secret)
        async for found in affected_objects(self._catalog, blobs):
            version = "" if found.upload else version_id(secret, found.version)
            await call.send_message([found.bucket.name, found.key, version, found.snapshots])

    async def _store(self, call: BulkCall) -> None:
        (room_bytes,) = msgspec.convert(call.arguments, tuple[dict[NodeId, int]])
        restore = self._new_restore(room_bytes=room_bytes)
        async with changes_of(call, bucket=None, concurrent_max=_WRITES_MAX) as changes:
            while (message := await call.receive()) is not None:
                blob, body = msgspec.convert(message, tuple[_Id, bytes | None])
                await changes.start_with_body(
                    blob.hex(), body, partial(restore.store, BlobId(blob))
                )
            await changes.outcomes()
            await restore.wait_until_listed()
