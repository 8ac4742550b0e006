"""Sends the leader's orders to the members, and carries out those that this node receives.

``POST /range`` takes an ``Order``. Each piece of the response is a ``_Reply``, and closing the
connection cancels the work.
"""

import asyncio
from collections.abc import AsyncGenerator
from contextlib import aclosing
from copy import copy
from typing import Final

from msgspec import DecodeError, Struct, msgpack

from sos.base.checksum import crc64nvme
from sos.base.errors import Corruption, DiskFull, OutcomeUnknown, Unavailable
from sos.base.names.node_id import name_of
from sos.base.reporting.telemetry import log
from sos.blob.rpc.client import PeerClient
from sos.blob.rpc.errors import Damaged, NotHere
from sos.blob.rpc.exchange import PeerExchange
from sos.blob.rpc.messages import Status
from sos.blob.rpc.server import INVENTORY_LIMIT_MAX, PeerServer, receive_ids
from sos.catalog.schema.model import NodeId
from sos.link.jobs import Report
from sos.service.catalog_access.client import CatalogClient
from sos.service.replicas.peers import MemberAddresses
from sos.workers.erasure.recoder import Recoder
from sos.workers.inventory.passes import Inventory
from sos.workers.repair.messages import Counts, Order, Task
from sos.workers.repair.ranges import MemberFiles, RangeWalk
from sos.workers.replicas.replica_drop import ReplicaDropper
from sos.workers.resync.pull import Puller

ROUTE: Final = "/range"
_REPLY_S: Final = 0.5


class _Reply(Struct):
    counts: Counts
    error: str | None = None  # The error that ended the order early.


class Orders(Struct, frozen=True, kw_only=True):
    """Sends and receives orders. Every gateway serves the route."""

    access: CatalogClient
    members: MemberAddresses
    inventory: Inventory
    peers: PeerClient
    puller: Puller
    dropper: ReplicaDropper
    recoder: Recoder
    self_id: NodeId

    def serve(self, server: PeerServer) -> None:
        server.add_route("POST", ROUTE, self._receive)

    async def send(self, node: NodeId, order: Order, report: Report[Counts]) -> Counts:
        """Have ``node`` carry out ``order``, and report each change. Raises: Unavailable."""
        counts = Counts()
        try:
            async with aclosing(self._replies(node, order)) as replies:
                async for reply in replies:
                    if reply.counts != counts:
                        report(counts := reply.counts)
                    if reply.error is not None:
                        raise Unavailable(reply.error)
        except (Unavailable, NotHere, Damaged, DecodeError) as error:
            if order.task is not Task.COMPARE:
                log.warning("balance.pull.failed", member=node, why=str(error))
            raise Unavailable(f"{name_of(node)} could not {order.task}: {error}") from error
        return counts

    async def _replies(self, node: NodeId, order: Order) -> AsyncGenerator[_Reply]:
        if not (found := self.members.of(frozenset((node,)))):
            raise Unavailable("it is not a member")
        if node == self.self_id:
            async with aclosing(self._carry_out(order)) as replies:
                async for reply in replies:
                    yield reply
            return
        async with (
            self.peers.call(found[0], "POST", ROUTE, body=msgpack.encode(order)) as answer,
            aclosing(answer.body()) as body,
        ):
            async for piece, _ in body:
                yield msgpack.decode(piece, type=_Reply)

    async def _receive(self, exchange: PeerExchange) -> None:
        # The body is an order, and ``receive_ids`` serves only to limit its size.
        if (body := await receive_ids(exchange, INVENTORY_LIMIT_MAX)) is None:
            return
        try:
            order = msgpack.decode(body, type=Order)
        except DecodeError as error:
            await exchange.answer(Status.BAD_REQUEST, f"invalid order: {error}")
            return
        async with aclosing(self._encoded_replies(order)) as pieces:
            await exchange.answer_body(pieces)

    async def _encoded_replies(self, order: Order) -> AsyncGenerator[tuple[bytes, int]]:
        async with aclosing(self._carry_out(order)) as replies:
            async for reply in replies:
                piece = msgpack.encode(reply)
                yield piece, crc64nvme(piece)

    async def _carry_out(self, order: Order) -> AsyncGenerator[_Reply]:
        counts = Counts()

        async def walk() -> str | None:
            try:
                if order.task is Task.COMPARE:
                    await self.inventory.run_now(counts)
                else:
                    await self.access.read(lambda _: None)  # A read barrier.
                    await RangeWalk(order, self._own_files(), self.access, counts).run()
            except (Unavailable, OutcomeUnknown, Corruption, DiskFull, OSError) as error:
                return str(error)
            return None

        task = asyncio.create_task(walk())
        try:
            while not (await asyncio.wait([task], timeout=_REPLY_S))[0]:
                yield _Reply(copy(counts))
            yield _Reply(counts, task.result())
        finally:
            task.cancel()
            await asyncio.gather(task, return_exceptions=True)

    def _own_files(self) -> MemberFiles:
        return MemberFiles(
            node=self.self_id,
            pull=self.puller.pull,
            drop=self.dropper.drop,
            recode=self.recoder.run,
        )
