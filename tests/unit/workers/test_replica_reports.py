"""Late and lost replicas reach the catalog through the member that they belong to."""

import asyncio
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import asynccontextmanager
from copy import replace
from dataclasses import dataclass, field
from typing import Any, cast

import pytest

from sos.base.errors import Unavailable
from sos.base.reporting.metrics import Metrics
from sos.blob.rpc.errors import PeerUnreachable
from sos.blob.rpc.messages import Status
from sos.catalog.rules.replicas.drops import Fences
from sos.catalog.schema.model import BlobId, NodeId
from sos.link.protocol import NodeState
from sos.service.replicas.peers import MemberAddresses
from sos.workers.replicas.reports import ROUTE, ReplicaReporter
from tests.support.samples.members import member

SELF, OTHER, GONE = NodeId("n1@0"), NodeId("n2@0"), NodeId("n3@0")


def blob(number: int) -> BlobId:
    return BlobId(number.to_bytes(16, "big"))


@dataclass
class Link:
    """Records reports."""

    state: NodeState = field(
        default_factory=lambda: NodeState(members=(member(SELF), member(OTHER)))
    )
    reports: list[tuple[list[BlobId], list[BlobId]]] = field(default_factory=list)
    failures: int = 0  # How many of the next reports fail.
    on_failure: Callable[[], None] = lambda: None

    async def report_clean_stop(self) -> None:
        """The simulation tests the effects on the core."""

    def send(self, message) -> None:
        """The simulation tests the effects on the core."""

    async def report_holders(
        self, gained: Sequence[BlobId], lost: Sequence[BlobId], checked_index: int = 0
    ) -> None:
        if self.failures:
            self.failures -= 1
            self.on_failure()
            raise Unavailable("no leader")
        self.reports.append((list(gained), list(lost)))


@dataclass
class Peers:
    """Records the notices sent to each peer."""

    sent: list[tuple[NodeId, str, str, bytes]] = field(default_factory=list)
    is_down: bool = False

    @asynccontextmanager
    async def call(
        self, peer: Any, method: str, target: str, *, body: bytes
    ) -> AsyncIterator[None]:
        if self.is_down:
            raise PeerUnreachable("down")
        self.sent.append((peer.node, method, target, body))
        yield


@dataclass
class Files:
    """A fake blob directory."""

    present: set[BlobId] = field(default_factory=set)

    failures: int = 0  # How many of the next lookups fail.

    async def exists(self, blob_id: BlobId) -> bool:
        if self.failures:
            self.failures -= 1
            raise Unavailable("out of file descriptors")
        return blob_id in self.present

    async def absent(self, blob_ids: Sequence[BlobId]) -> list[BlobId]:
        return [name for name in blob_ids if name not in self.present]


class Exchange:
    """A request from another member, with ``body``."""

    def __init__(self, body: bytes) -> None:
        self._body = body
        self.status: Status | None = None

    def accept(self) -> None:
        return

    async def body(self) -> AsyncIterator[tuple[memoryview, int]]:
        yield memoryview(self._body), 0

    async def answer(self, status: Status, text: str = "") -> None:
        self.status = status


@dataclass
class Server:
    """Records the registered route."""

    handler: Any = None

    def add_route(self, method: str, prefix: str, handler: Any) -> None:
        assert (method, prefix) == ("POST", ROUTE)
        self.handler = handler


def notices(
    link: Link, peers: Peers, files: Files | None = None, metrics: Metrics | None = None
) -> ReplicaReporter:
    return ReplicaReporter(
        link,
        self_id=SELF,
        members=MemberAddresses(cast("Any", link)),
        peers=cast("Any", peers),
        files=cast("Any", files or Files()),
        metrics=metrics or Metrics(),
        holders_of=lambda blob: () if any(blob in lost for _, lost in link.reports) else (SELF,),
        fences_of=lambda blobs: Fences(),
    )


async def settled(work: ReplicaReporter) -> None:
    """Wait until all pending reports have been sent."""
    task = work._task
    if task is not None:
        await task


def test_local_late_and_lost_replicas_are_reported_together() -> None:
    """Events that are close in time share one report."""
    link, peers = Link(), Peers()

    async def run() -> None:
        work = notices(link, peers, Files(present={blob(1), blob(3)}))
        work.late(blob(1), SELF)
        work.lost(blob(2))
        work.late(blob(3), SELF)
        await settled(work)

    asyncio.run(run())

    assert link.reports == [([blob(1), blob(3)], [blob(2)])]
    assert peers.sent == []


def test_lost_replica_is_counted_once() -> None:
    """Repeated reads of one corrupt blob must not make the disk look as if it were failing."""
    metrics = Metrics()

    async def run() -> None:
        work = notices(Link(), Peers(), metrics=metrics)
        for _ in range(2):
            work.lost(blob(2))
            work.lost(blob(2))
            await settled(work)

    asyncio.run(run())

    ((count,),) = ([row[1] for row in sample[4]] for sample in metrics.samples())
    assert count == 1


def test_lost_replica_is_reported_until_committed(monkeypatch: pytest.MonkeyPatch) -> None:
    """The report is retried while there is no leader, and reflects the disk's current state."""
    monkeypatch.setattr("sos.workers.replicas.reports.RETRY_S", 0.0)
    link, files = Link(failures=2), Files(present={blob(3)})

    async def run() -> None:
        work = notices(link, Peers(), files)

        def meanwhile() -> None:
            files.present.add(blob(2))  # The replica was replaced.
            work.lost(blob(4))

        link.on_failure = meanwhile
        work.lost(blob(1))
        work.lost(blob(2))
        work.late(blob(3), SELF)
        await settled(work)

    asyncio.run(run())

    assert [(set(gained), set(lost)) for gained, lost in link.reports] == [
        ({blob(2), blob(3)}, {blob(1), blob(4)})
    ]


def test_lost_replica_is_reported_after_a_failed_lookup(monkeypatch: pytest.MonkeyPatch) -> None:
    """Without file descriptors the replica's state is unknown, so the report waits."""
    monkeypatch.setattr("sos.workers.replicas.reports.RETRY_S", 0.0)
    link = Link()

    async def run() -> None:
        work = notices(link, Peers(), Files(failures=2))
        work.lost(blob(1))
        work.lost(blob(2))
        await settled(work)

    asyncio.run(run())

    assert link.reports == [([], [blob(1), blob(2)])]


def test_late_replica_that_vanished_is_not_reported_as_present(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """P7: another gateway may have found the replica corrupt and reported that first."""
    monkeypatch.setattr("sos.workers.replicas.reports.RETRY_S", 0.0)
    files = Files(present={blob(1)})
    link = Link(failures=1, on_failure=files.present.clear)

    async def run() -> None:
        work = notices(link, Peers(), files)
        work.late(blob(1), SELF)
        await settled(work)

    asyncio.run(run())

    assert link.reports == [([], [blob(1)])]


def test_other_members_are_notified_of_their_late_replicas() -> None:
    """Only a member itself reports its replicas. A removed member gets no notice."""
    link, peers = Link(), Peers()

    async def run() -> None:
        work = notices(link, peers)
        work.late(blob(1), OTHER)
        work.late(blob(2), OTHER)
        work.late(blob(3), GONE)
        await settled(work)

    asyncio.run(run())

    assert peers.sent == [(OTHER, "POST", ROUTE, blob(1) + blob(2))]
    assert link.reports == []


def test_a_notice_that_cannot_be_delivered_is_dropped() -> None:
    """A lost notice only costs time, because the replica stays listed as missing."""
    link, peers = Link(), Peers(is_down=True)

    async def run() -> None:
        work = notices(link, peers)
        work.late(blob(1), OTHER)
        await settled(work)

    asyncio.run(run())

    assert link.reports == []


def test_notified_member_reports_only_what_it_holds() -> None:
    """A notice is only a hint, and the disk decides."""
    link, peers, server = Link(), Peers(), Server()
    exchange = Exchange(blob(1) + blob(2))

    async def run() -> None:
        work = notices(link, peers, Files(present={blob(2)}))
        work.serve(cast("Any", server))
        await server.handler(exchange)
        await settled(work)

    asyncio.run(run())

    assert exchange.status is Status.OK
    assert link.reports == [([blob(2)], [])]


def test_malformed_formation_messages_are_refused() -> None:
    """A body that is not a list of ids changes nothing."""
    link, server = Link(), Server()
    exchange = Exchange(b"x" * 17)

    async def run() -> None:
        work = notices(link, Peers())
        work.serve(cast("Any", server))
        await server.handler(exchange)

    asyncio.run(run())

    assert exchange.status is Status.BAD_REQUEST
    assert link.reports == []


def test_addresses_follow_the_list_and_its_overrides() -> None:
    """Every change of the member list is seen, and tests may redirect one member's address."""
    link = Link()
    members = MemberAddresses(cast("Any", link), {"n2": "proxy:9"})

    before = [address.address for address in members.all()]
    link.state = NodeState(members=(member(SELF), member(GONE)))
    after = [address.node for address in members.all()]

    assert before == ["n1:2", "proxy:9"]
    assert after == [SELF, GONE]
    assert members.of(frozenset({OTHER})) == ()
    link.state = NodeState(members=(member(SELF), replace(member(GONE), leaving=True)))
    assert [address.node for address in members.staying()] == [SELF]
