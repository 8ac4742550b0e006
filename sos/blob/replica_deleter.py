"""Deletes the replicas of a failed or rejected write, without waiting for garbage collection.

One request is not enough for a member that has stalled. The member may miss the request, or handle
it before the write, which travels on another connection and can reach another gateway.

If all requests fail, garbage collection later removes the replica as an orphan. A write with an
unknown outcome must delete nothing, because its command may still commit.
"""

import asyncio
from collections import defaultdict
from collections.abc import Callable
from contextlib import suppress
from typing import Final

from sos.base.errors import DiskFull, FatalStop, Unavailable
from sos.base.reporting.telemetry import log
from sos.blob.rpc.client import PeerClient
from sos.blob.rpc.handshake import PeerAddress
from sos.blob.store.files import BlobFiles
from sos.catalog.schema.model import BlobId, NodeId

_PAUSES_S: Final = (1, 2, 4, 8, 15, 30, 60)
_PENDING_MAX: Final = 1024  # For each member. The sweep finds any further replicas.


class ReplicaDeleter:
    """Asks members to delete unreferenced blobs. This is best effort, and no method raises."""

    def __init__(
        self,
        files: BlobFiles,
        peers: PeerClient,
        *,
        self_id: NodeId,
        is_named: Callable[[BlobId], bool],
        was_deleted: Callable[[BlobId], bool],
    ) -> None:
        self._files = files
        self._peers = peers
        self._self_id = self_id
        self._is_named = is_named
        self._was_deleted = was_deleted
        self._pending: defaultdict[NodeId, set[asyncio.Task[None]]] = defaultdict(set)
        # A member that recovers gets one repeated request at a time.
        self._locks: defaultdict[NodeId, asyncio.Lock] = defaultdict(asyncio.Lock)

    async def delete(self, member: PeerAddress, blob_id: BlobId) -> None:
        """Ask ``member`` now. If that fails, retry in the background."""
        if not await self._request(member, blob_id):
            self._schedule(member, blob_id, may_arrive=False)

    def delete_unconfirmed(self, member: PeerAddress, blob_id: BlobId) -> None:
        """Repeat the request for two minutes, because the member may yet store the blob.

        A successful request proves nothing here, as the write may arrive after it.
        """
        self._schedule(member, blob_id, may_arrive=True)

    async def close(self) -> None:
        """Leave the pending replicas to the sweep."""
        tasks = [task for pending in self._pending.values() for task in pending]
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)

    def _schedule(self, member: PeerAddress, blob_id: BlobId, *, may_arrive: bool) -> None:
        pending = self._pending[member.node]
        if len(pending) < _PENDING_MAX:
            task = asyncio.create_task(self._repeat(member, blob_id, may_arrive=may_arrive))
            pending.add(task)
            task.add_done_callback(pending.discard)

    async def _repeat(self, member: PeerAddress, blob_id: BlobId, *, may_arrive: bool) -> None:
        for pause_s in _PAUSES_S:
            await asyncio.sleep(pause_s)
            async with self._locks[member.node]:
                with suppress(Unavailable):
                    if self._is_named(blob_id):
                        return  # The write committed, and only this member's replica had failed.
                    if self._peers.is_suspect(member.node):
                        continue
                    if await self._request(member, blob_id) and not may_arrive:
                        return

    async def _request(self, member: PeerAddress, blob_id: BlobId) -> bool:
        """Return whether ``member`` needs no further request."""
        try:
            if member.node != self._self_id:
                await self._peers.drop(member, blob_id)
                return True
            if self._is_named(blob_id):
                log.error("blob.drop.refused", blob=blob_id.hex())
                return False
            if self._was_deleted(blob_id):
                return True  # Garbage collection unlinks it once the deletion is durable.
            return await self._files.drop(blob_id)
        except Unavailable, DiskFull, FatalStop, MemoryError:
            return False
