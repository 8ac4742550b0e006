"""Reports late and lost replicas to the catalog. Each member reports only its own replicas.

When a member finishes a replica after the write had its quorum, the writing gateway notifies that
member, which then reports it. A lost notice only costs time, because the replica stays listed as
missing until resync finds it.

A lost replica is reported until the report commits, because resync does not replace a replica that
is still listed. If a gateway dies with unsent reports, the inventory comparison that follows finds
them. See docs/internals/blob-lifecycle.md, "Replica reports".
"""

import asyncio
from collections.abc import Callable, Collection, Sequence
from contextlib import suppress
from typing import Final, Protocol

from sos.base.errors import Unavailable
from sos.base.reporting.metrics import Metrics
from sos.base.reporting.telemetry import log
from sos.blob.rpc.client import PeerClient
from sos.blob.rpc.errors import Damaged, NotHere
from sos.blob.rpc.exchange import PeerExchange
from sos.blob.rpc.handshake import PeerAddress
from sos.blob.rpc.messages import Status
from sos.blob.rpc.server import PeerServer, receive_ids
from sos.blob.store.files import BlobFiles
from sos.blob.store.format import BLOB_ID_BYTES
from sos.catalog.rules.replicas.drops import Fences
from sos.catalog.schema.model import BlobId, NodeId
from sos.link.protocol import LossesUnknown, Message
from sos.service.replicas.peers import MemberAddresses

ROUTE: Final = "/stored"
# A report takes effect only after the command that references the blob has committed, and that
# command may follow the late replica.
_PAUSE_S: Final = 0.25
_IDS_MAX: Final = 4096  # A full message takes 64 KiB.
RETRY_S: Final = 1.0  # Without a leader, each attempt itself takes seconds.
_KEPT_MAX: Final = 200_000  # This is about 25 MB. A full comparison finds any excess.


class ReportingLink(Protocol):
    """The part of ``sos.link.CoreLink`` that sends replica reports."""

    async def report_holders(
        self, gained: Sequence[BlobId], lost: Sequence[BlobId], checked_index: int = 0
    ) -> None: ...

    async def report_clean_stop(self) -> None: ...

    def send(self, message: Message) -> None: ...


class ReplicaReporter:
    """Collects late and lost replicas briefly, and reports them in batches."""

    def __init__(
        self,
        link: ReportingLink,
        *,
        self_id: NodeId,
        members: MemberAddresses,
        peers: PeerClient,
        files: BlobFiles,
        metrics: Metrics,
        holders_of: Callable[[BlobId], Collection[NodeId]],
        fences_of: Callable[[Collection[BlobId]], Fences],
    ) -> None:
        """``holders_of`` and ``fences_of`` read the local catalog, and may raise Unavailable."""
        self._fences_of = fences_of
        self._holders_of = holders_of
        self._link = link
        self._self_id = self_id
        self._members = members
        self._peers = peers
        self._files = files
        self._losses = metrics.counter(
            "sos_replicas_lost",
            "Replicas of this node that a read, the scrub or a comparison found corrupt or missing",
        )
        self._late: dict[NodeId, list[BlobId]] = {}  # Late replicas of other members.
        # The local replicas to report, each with whether it is present. The latest event wins.
        self._queued: dict[BlobId, bool] = {}
        self._in_flight: dict[BlobId, bool] = {}  # The same, for the report in flight.
        self._is_failing = False
        self._task: asyncio.Task[None] | None = None

    def late(self, blob: BlobId, node: NodeId) -> None:
        """Record that ``node`` stored ``blob`` after the write had its quorum."""
        if node == self._self_id:
            self._enqueue(blob, True)
        else:
            self._late.setdefault(node, []).append(blob)
        self._schedule()

    def lost(self, blob: BlobId) -> None:
        """Record that this node no longer has a valid replica of ``blob``."""
        # Every read of the blob calls this, so count the loss only once.
        with suppress(Unavailable):
            was_here = self._queued.get(blob, self._in_flight.get(blob, True))
            if was_here and self._self_id in self._holders_of(blob):
                self._losses.add()
        self._enqueue(blob, False)
        self._schedule()

    def missed(self, blob: BlobId) -> None:
        """Count a listed replica that an inventory comparison found missing and resync replaced."""
        self._losses.add()
        log.warning("resync.replica.was_lost", blob=blob.hex())

    def _enqueue(self, blob: BlobId, is_here: bool) -> None:
        if len(self._queued) >= _KEPT_MAX and blob not in self._queued:
            log.error("service.holders.overflow", blob=blob.hex(), here=is_here)
            if not is_here:
                self._link.send(LossesUnknown())
            return
        self._queued[blob] = is_here

    def serve(self, server: PeerServer) -> None:
        """Accept notices from other members on the blob port."""
        server.add_route("POST", ROUTE, self._receive_notice)

    async def close(self) -> None:
        """Stop reporting, and mark the stop as clean unless an unsent report is of a loss.

        Without that mark, the node's replicas count again only after a full comparison.
        """
        if self._task is not None:
            self._task.cancel()
            await asyncio.gather(self._task, return_exceptions=True)
        has_unsent_loss = not all((self._in_flight | self._queued).values())
        if not has_unsent_loss:
            await self._link.report_clean_stop()

    def _schedule(self) -> None:
        if self._task is None:
            self._task = asyncio.get_running_loop().create_task(self._send_all())

    async def _send_all(self) -> None:
        try:
            while self._late or self._queued:
                await asyncio.sleep(RETRY_S if self._is_failing else _PAUSE_S)
                late = self._late
                self._late = {}
                self._in_flight = self._queued
                self._queued = {}
                await self._report(self._in_flight)
                for address in self._members.of(frozenset(late)):
                    await self._notify(address, late[address.node])
        finally:
            self._task = None

    async def _report(self, unsent: dict[BlobId, bool]) -> None:
        """Report local replicas. Failed entries are retried unless a newer event replaces them."""
        try:
            fences = self._fences_of(unsent)
            # A dropped replica is not listed and will be unlinked, so neither event is reported.
            for blob in fences.blobs:
                del unsent[blob]
            gained, lost = await self._split_by_presence(unsent)
            for start in range(0, max(len(gained), len(lost)), _IDS_MAX):
                gained_page = gained[start : start + _IDS_MAX]
                lost_page = lost[start : start + _IDS_MAX]
                await self._link.report_holders(gained_page, lost_page, fences.index)
                for blob in (*gained_page, *lost_page):
                    del unsent[blob]
        except Unavailable as error:
            if not self._is_failing:
                log.warning("service.holders.unreported", blobs=len(unsent), reason=str(error))
            self._is_failing = True
            self._queued = unsent | self._queued
        else:
            self._is_failing = False

    async def _split_by_presence(
        self, events: dict[BlobId, bool]
    ) -> tuple[list[BlobId], list[BlobId]]:
        """Return the present and the absent replicas of ``events``, as the disk shows them now.

        Other gateways of this node may have quarantined or replaced a file. Raises: Unavailable.
        """
        gone = set(await self._files.absent([blob for blob, is_here in events.items() if is_here]))
        gained: list[BlobId] = []
        lost: list[BlobId] = []
        for blob, was_here in events.items():
            is_here = blob not in gone if was_here else await self._files.exists(blob)
            (gained if is_here else lost).append(blob)
        return gained, lost

    async def _notify(self, address: PeerAddress, blobs: list[BlobId]) -> None:
        for start in range(0, len(blobs), _IDS_MAX):
            body = b"".join(blobs[start : start + _IDS_MAX])
            try:
                async with self._peers.call(address, "POST", ROUTE, body=body):
                    pass
            except (Unavailable, NotHere, Damaged) as error:
                log.info("service.holders.untold", peer=address.node, reason=str(error))

    async def _receive_notice(self, exchange: PeerExchange) -> None:
        """Handle a notice of late replicas on this node, and report those that are present."""
        received = await receive_ids(exchange, _IDS_MAX)
        if received is None:
            return
        if len(received) % BLOB_ID_BYTES:
            await exchange.answer(Status.BAD_REQUEST, "not a list of ids")
            return
        await exchange.answer(Status.OK)
        for start in range(0, len(received), BLOB_ID_BYTES):
            blob = BlobId(bytes(received[start : start + BLOB_ID_BYTES]))
            if await self._files.exists(blob):
                self.late(blob, self._self_id)
