"""Drops surplus replicas: verifies the other holders, then commits.

``dropped_replicas`` unlinks the files. See docs/internals/blob-lifecycle.md, "Dropping a
replica".
"""

import asyncio
from collections.abc import Sequence
from contextlib import aclosing
from copy import replace
from functools import partial
from typing import Final

from sos.base.errors import Corruption, Unavailable
from sos.base.limits import RESYNC_BATCH_BLOBS
from sos.base.reporting.telemetry import log
from sos.blob.rpc.client import PeerClient
from sos.blob.rpc.errors import NotHere
from sos.blob.rpc.handshake import PeerAddress
from sos.catalog.redundancy import Redundancy
from sos.catalog.rules.replicas.placement import placement_policy
from sos.catalog.schema.model import BlobId, NodeId
from sos.catalog.schema.replicas.drops import DROPS_MAX, DropReplicas, Surplus
from sos.catalog.store.reading.views import View
from sos.service.catalog_access.client import CatalogClient
from sos.service.replicas.peers import MemberAddresses
from sos.workers.resync.protocol import request_verification
from sos.workers.resync.pull import Puller

__all__ = ["ReplicaDropper", "Surplus"]

_BATCH_REPLICAS: Final = min(DROPS_MAX, RESYNC_BATCH_BLOBS)


class ReplicaDropper:
    """Drops replicas through the log. Apply decides, so a stale request is harmless."""

    def __init__(
        self,
        *,
        access: CatalogClient,
        members: MemberAddresses,
        peers: PeerClient,
        puller: Puller,
        self_id: NodeId,
    ) -> None:
        self._access = access
        self._members = members
        self._request = partial(request_verification, peers=peers, puller=puller, self_id=self_id)

    async def drop(self, surplus: Sequence[Surplus]) -> list[Surplus]:
        """Have each ``keep`` node read its replica, then drop the replicas that are still surplus.

        Returns the ``surplus`` replicas that the catalog no longer lists. A holder that is
        unreachable or finds its replica corrupt does not count. Raises: Unavailable,
        OutcomeUnknown.
        """
        dropped: list[Surplus] = []
        for start in range(0, len(surplus), _BATCH_REPLICAS):
            batch = surplus[start : start + _BATCH_REPLICAS]
            verified = await self._verify(batch)
            if droppable := self._access.peek(partial(_with_enough_holders, verified)):
                await self._access.propose(DropReplicas(replicas=droppable))
            dropped += await self._access.read(partial(_unlisted, batch))
        return dropped

    async def _verify(self, batch: Sequence[Surplus]) -> list[Surplus]:
        """Return ``batch`` with only the verified holders in ``keep``."""
        blobs_by_holder: dict[NodeId, set[BlobId]] = {}
        for surplus in batch:
            for node in surplus.keep:
                blobs_by_holder.setdefault(node, set()).add(surplus.blob)
        valid: set[tuple[NodeId, BlobId]] = set()
        async with asyncio.TaskGroup() as group:
            for holder in self._members.of(frozenset(blobs_by_holder)):
                group.create_task(
                    self._verify_at(holder, sorted(blobs_by_holder[holder.node]), valid)
                )
        return [
            replace(
                surplus, keep=tuple(node for node in surplus.keep if (node, surplus.blob) in valid)
            )
            for surplus in batch
        ]

    async def _verify_at(
        self, holder: PeerAddress, blobs: list[BlobId], valid: set[tuple[NodeId, BlobId]]
    ) -> None:
        try:
            async with aclosing(self._request(holder, blobs)) as pages:
                async for page in pages:
                    valid.update((holder.node, blob) for blob, is_here in page.pulled if is_here)
        except (Unavailable, NotHere, Corruption) as error:
            log.warning("drop.unverified", holder=holder.node, why=str(error))


def _with_enough_holders(batch: Sequence[Surplus], view: View) -> tuple[Surplus, ...]:
    redundancy = Redundancy(placement_policy(view), view.members())
    return tuple(surplus for surplus in batch if redundancy.allows_drop(surplus.keep))


def _unlisted(batch: Sequence[Surplus], view: View) -> list[Surplus]:
    return [surplus for surplus in batch if surplus.node not in view.holders(surplus.blob)]
