"""Resync: the leader's comparison, the member's pulls, and their reports and retries."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable, Mapping, Sequence
from contextlib import asynccontextmanager
from copy import deepcopy
from dataclasses import dataclass, field, replace
from types import SimpleNamespace
from typing import Any, cast
from unittest.mock import patch

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from sos.base.clock import SystemIds
from sos.base.errors import Corruption, DiskFull, Unavailable
from sos.base.limits import (
    MIB,
    RESYNC_BATCH_BLOBS,
    RESYNC_BUNDLE_BLOB_BYTES,
    RESYNC_BUNDLE_BLOBS,
    RESYNC_PARALLEL,
)
from sos.base.metrics import Metrics
from sos.blob.rate_limit import unthrottled
from sos.blob.replica_pull import ReplicaPuller
from sos.blob.rpc.batch_fetch import BatchReader, WantedBlob
from sos.blob.rpc.client import PeerClient
from sos.blob.rpc.handshake import PeerAddress
from sos.blob.rpc.server import split_ids
from sos.blob.store.files import BlobFiles
from sos.catalog.schema.model import BlobId, BlobRecord, NodeId
from sos.catalog.schema.results import MemberReplicas, MissingReplica
from sos.link.protocol import NodeState
from sos.service.catalog_client import CatalogClient
from sos.workers import resync as module
from sos.workers import resync_pull as puller_module
from sos.workers.pull_protocol import as_pieces
from sos.workers.resync import Resync
from sos.workers.resync_pull import Puller
from tests.support.samples.members import addresses_of

N1, N2 = NodeId("n1@0000000000000001"), NodeId("n2@0000000000000002")
SIZE = 20_000


def blob(number: int) -> BlobId:
    return BlobId(number.to_bytes(16, "big"))


@dataclass
class FakeCatalog:
    """The cluster's catalog, which both gateways see without delay."""

    rows: dict[BlobId, BlobRecord] = field(default_factory=dict)
    owes: dict[BlobId, int] = field(default_factory=dict)
    reports: list[tuple[list[BlobId], list[BlobId]]] = field(default_factory=list)
    refuses_reports: bool = False
    link: SimpleNamespace = field(default_factory=lambda: SimpleNamespace(state=NodeState(node=N2)))

    def name(self, *numbers: int, holders: tuple[NodeId, ...] = (N1,), size: int = SIZE) -> None:
        for number in numbers:
            self.rows[blob(number)] = BlobRecord(
                blob=blob(number),
                size_bytes=size,
                crc64=bytes(8),
                reference_count=1,
                inline=False,
                holders=holders,
            )
            if N2 not in holders:
                self.owes[blob(number)] = size

    def is_owed(self, node: NodeId, name: BlobId) -> bool:
        return node == N2 and name in self.owes

    # The catalog client's interface.
    def peek(self, query: Callable[[Any], Any]) -> Any:
        return query(self)

    async def read(self, query: Callable[[Any], Any]) -> Any:
        return query(self)

    # The view's interface.
    def blob_file(self, name: BlobId) -> BlobRecord | None:
        return self.rows.get(name)

    def holders(self, name: BlobId) -> tuple[NodeId, ...]:
        return self.rows[name].holders if name in self.rows else ()

    def get(self, table: object, key: object) -> None:
        return None

    def lists_missing_replicas(self) -> bool:
        return True

    def hold_index(self) -> int | None:
        return None

    def has_blob_file(self, name: BlobId) -> bool:
        return name in self.rows

    def blobs(self, after: bytes, limit: int) -> list[BlobRecord]:
        return [self.rows[name] for name in sorted(self.rows) if name > after][:limit]

    def last_blob(self) -> bytes:
        return max(self.rows, default=b"")

    def owed(self, node: NodeId, after: bytes, limit: int) -> list[MissingReplica]:
        names = [name for name in sorted(self.owes) if name > after][:limit]
        return [MissingReplica(blob=name, size_bytes=self.owes[name]) for name in names]

    def counters(self) -> SimpleNamespace:
        blob_bytes = sum(row.size_bytes for row in self.rows.values())
        return SimpleNamespace(blob_count=len(self.rows), blob_bytes=blob_bytes)

    def member_replicas(self, node: NodeId) -> MemberReplicas:
        return MemberReplicas(
            node=node,
            since_index=1,
            report_sequence=0,
            blobs_owed=len(self.owes),
            bytes_owed=sum(self.owes.values()),
        )

    # The interface of the member's link.
    async def report_holders(
        self, gained: Sequence[BlobId], lost: Sequence[BlobId], checked_index: int = 0
    ) -> None:
        if self.refuses_reports:
            raise Unavailable("no leader")
        self.reports.append((list(gained), list(lost)))
        for name in gained:
            row = self.rows[name]
            self.rows[name] = replace(row, holders=tuple(sorted({*row.holders, N2})))
            self.owes.pop(name, None)
        for name in lost:
            row = self.rows[name]
            self.rows[name] = replace(row, holders=tuple(h for h in row.holders if h != N2))
            self.owes[name] = row.size_bytes


class LateView:
    """The leader's view of the catalog, which catches up only at barriers or on request."""

    def __init__(self, catalog: FakeCatalog) -> None:
        self._catalog = catalog
        self._shown = deepcopy(catalog)

    def peek(self, query: Callable[[Any], Any]) -> Any:
        return query(self._shown)

    async def read(self, query: Callable[[Any], Any]) -> Any:
        self.apply()
        return query(self._shown)

    def apply(self) -> None:
        self._shown = deepcopy(self._catalog)


@dataclass
class FakeBundles:
    """A fake batch reader. By default it supplies nothing, like holders of an older release."""

    disk: FakeDisk
    gives: frozenset[BlobId] = frozenset()
    asked: list[list[BlobId]] = field(default_factory=list)

    def sources(self, holders: Sequence[PeerAddress]) -> tuple[PeerAddress, ...]:
        return tuple(holder for holder in holders if holder.node != N2)

    async def nowhere(self, *_: object) -> frozenset[BlobId]:
        return frozenset()

    async def pull(
        self, sources: Sequence[PeerAddress], wanted: Sequence[WantedBlob], **_: object
    ) -> frozenset[BlobId]:
        assert sources[0].node == N1
        self.asked.append([one.blob_id for one in wanted])
        copied = [b for b in self.asked[-1] if b in self.gives and b not in self.disk.here]
        self.disk.pulled += copied
        self.disk.here.update(copied)
        return frozenset(copied)


@dataclass
class FakeDisk:
    """The member's blob files and its replica puller."""

    here: set[BlobId] = field(default_factory=set)
    pulled: list[BlobId] = field(default_factory=list)
    errors: dict[BlobId, Exception] = field(default_factory=dict)
    at_once: int = 0
    at_once_max: int = 0
    on_pull: Callable[[BlobId], None] = lambda _: None
    is_low: bool = False

    def __post_init__(self) -> None:
        self.bundles = FakeBundles(self)

    async def pull(self, *, blob_id: BlobId, **_: object) -> bool:
        if blob_id in self.here:
            return False
        self.at_once += 1
        self.at_once_max = max(self.at_once, self.at_once_max)
        await asyncio.sleep(0)
        self.at_once -= 1
        self.on_pull(blob_id)
        if blob_id in self.errors:
            raise self.errors[blob_id]
        self.pulled.append(blob_id)
        self.here.add(blob_id)
        return True

    async def inventory(self, after: BlobId | None, limit: int) -> list[BlobId]:
        return [name for name in sorted(self.here) if after is None or name > after][:limit]

    async def absent(self, names: Sequence[BlobId]) -> list[BlobId]:
        return [name for name in names if name not in self.here]

    async def repairable(self, sizes: Mapping[BlobId, int]) -> list[BlobId]:
        return []

    def has_room(self) -> bool:
        return not self.is_low

    async def drop(self, name: BlobId) -> bool:
        self.here.discard(name)
        return True


class Peers:
    """Forwards the leader's requests to the member's puller, as the blob port does."""

    def __init__(self, disk: FakeDisk, puller: Puller) -> None:
        self._disk, self._puller = disk, puller
        self.requests: list[int] = []
        self.comparisons: list[str] = []  # The token of each inventory page.
        self.cut_after: int | None = None

    async def inventory(
        self, _: PeerAddress, after: BlobId | None, limit: int, *, comparison: str
    ) -> list[BlobId]:
        self.comparisons.append(comparison)
        return await self._disk.inventory(after, limit)

    @asynccontextmanager
    async def call(
        self, peer: PeerAddress, method: str, target: str, *, body: bytes
    ) -> AsyncIterator[Any]:
        assert (peer.node, method, target) == (N2, "POST", "/pull")
        blobs = split_ids(body)
        self.requests.append(len(blobs))
        outer = self

        class Answer:
            async def body(self) -> AsyncIterator[tuple[bytes, int]]:
                sent = 0
                async for piece, crc in as_pieces(outer._puller.pull(blobs)):
                    yield piece, crc
                    sent += 1
                    if outer.cut_after is not None and sent > outer.cut_after:
                        raise Unavailable("cut")

        yield Answer()


class Bed:
    """A leader n1 and a restarted member n2."""

    def __init__(self) -> None:
        self.catalog, self.disk, self.metrics = FakeCatalog(), FakeDisk(), Metrics()
        self.leaders_view = LateView(self.catalog)
        access, members = cast(CatalogClient, self.catalog), addresses_of(N1, N2)
        self.missed: list[BlobId] = []
        self.puller = Puller(
            access=access,
            members=members,
            files=cast(BlobFiles, self.disk),
            replicas=cast(ReplicaPuller, self.disk),
            bundles=cast(BatchReader, self.disk.bundles),
            link=self.catalog,
            throttle=unthrottled,
            metrics=self.metrics,
            self_id=N2,
            on_missed=self.missed.append,
        )
        self.peers = Peers(self.disk, self.puller)
        self.progress: list[dict[str, Any]] = []
        self.resync = Resync(
            access=cast(CatalogClient, self.leaders_view),
            members=members,
            files=cast(BlobFiles, FakeDisk()),
            peers=cast(PeerClient, self.peers),
            puller=self.puller,
            self_id=N1,
            ids=SystemIds(),
        )

    def metrics_of(self, name: str) -> float:
        (rows,) = [sample[4] for sample in self.metrics.samples() if sample[1] == name]
        return float(rows[0][1])

    def run(self, *, full: bool = True, node: NodeId = N2) -> dict[str, Any]:
        return asyncio.run(self.resync.run(node, full=full, report=self.progress.append))


def test_full_comparison_finds_replicas_not_listed_as_missing() -> None:
    """The full comparison alone finds every missing blob."""
    bed = Bed()
    bed.catalog.name(*range(1, 20), holders=(N1, N2))  # The catalog lists all blobs on both nodes.
    bed.disk.here = {blob(3), blob(19), blob(99)}

    values = bed.run()

    assert bed.disk.here == {blob(n) for n in range(1, 20)} | {blob(99)}
    assert values["blobs_done"] == 17
    assert values["failed"] == 0


@settings(max_examples=40, deadline=None)
@given(named=st.sets(st.integers(1, 40)), here=st.sets(st.integers(1, 40)))
def test_the_full_comparison_is_set_difference(named: set[int], here: set[int]) -> None:
    """Whatever the page boundaries, exactly the referenced blobs that are absent are pulled."""
    bed = Bed()
    bed.catalog.name(*named)
    bed.disk.here = {blob(n) for n in here}

    with patch.object(module, "INVENTORY_PAGE_IDS", 3), patch.object(module, "ROWS", 2):
        bed.run()

    assert sorted(bed.disk.pulled) == [blob(n) for n in sorted(named - here)]
    assert bed.catalog.owes == {}


def test_comparison_skips_blobs_written_meanwhile() -> None:
    """Blobs newer than the inventory are skipped, or the member would reread every new blob."""
    bed = Bed()
    bed.catalog.name(*range(1, 600), holders=(N1, N2))
    bed.disk.here = set(bed.catalog.rows)
    inventory = bed.peers.inventory

    async def while_clients_write(*given: Any, **more: Any) -> list[BlobId]:
        page = await inventory(*given, **more)
        bed.catalog.name(*range(600, 1500), holders=(N1, N2))
        bed.disk.here = set(bed.catalog.rows)
        await bed.leaders_view.read(lambda _: None)
        return page

    with patch.object(bed.peers, "inventory", while_clients_write):
        asyncio.run(bed.resync.run(N2, full=True, report=bed.progress.append))

    assert bed.peers.requests == []


def test_member_with_a_full_disk_fetches_nothing() -> None:
    """Nothing is sent only to be discarded, but files that are already present are reported."""
    bed = Bed()
    bed.catalog.name(1, 2, 3)
    bed.disk.here, bed.disk.is_low = {blob(2)}, True

    values = asyncio.run(bed.resync.run(N2, full=True, report=bed.progress.append))

    assert (values["blobs_done"], values["failed"]) == (1, 2)
    assert (bed.disk.pulled, bed.disk.bundles.asked) == ([], [])


def test_all_pages_belong_to_one_comparison_and_to_no_other() -> None:
    """The token tells a member's gateways which of their scans are too old."""
    bed = Bed()
    bed.disk.here = {blob(n) for n in range(1, 6)}
    bed.catalog.name(*range(1, 6), holders=(N1, N2))

    with patch.object(module, "INVENTORY_PAGE_IDS", 2):
        bed.run()
        bed.run()

    first, second = bed.peers.comparisons[:3], bed.peers.comparisons[3:]
    assert (len(set(first)), len(set(second)), len({*first, *second})) == (1, 1, 2)


def test_an_inventory_that_does_not_ascend_fails_the_comparison() -> None:
    """A buggy member must not keep the leader in an endless merge."""
    bed = Bed()
    bed.catalog.name(*range(1, 4))

    async def inventory(*_: object, **__: object) -> list[BlobId]:
        return [blob(2), blob(1)]

    bed.peers.inventory = inventory  # type: ignore[method-assign]
    with pytest.raises(Unavailable, match="ascend"):
        bed.run()


def test_unlisted_replica_is_reported_without_a_transfer() -> None:
    """Resync reports an unlisted replica without transferring it again."""
    bed = Bed()
    bed.catalog.name(1, 2)
    bed.disk.here = {blob(1)}

    bed.run()

    assert bed.disk.pulled == [blob(2)]
    assert bed.catalog.owes == {}


def test_missing_list_suffices_between_comparisons() -> None:
    """Between comparisons, only the replicas listed as missing are requested."""
    bed = Bed()
    bed.catalog.name(1, 2, holders=(N1, N2))
    bed.catalog.name(3)

    bed.run(full=False)

    assert bed.disk.pulled == [blob(3)]


def test_progress_counts_blobs_and_bytes() -> None:
    """The reports carry what the status needs for progress and an ETA."""
    bed = Bed()
    bed.catalog.name(*range(1, 11))

    values = bed.run()

    expected = {"blobs_done": 10, "bytes_done": 10 * SIZE, "blobs_total": 10}
    assert {key: values[key] for key in expected} == expected
    assert bed.progress[-1] == values
    assert all(step["bytes_total"] == 10 * SIZE for step in bed.progress)


def test_total_is_estimated_from_the_start() -> None:
    """This holds for a new member with an empty missing list, and for one with half of the
    blobs.
    """
    bed = Bed()
    bed.catalog.name(*range(1, 4 * RESYNC_BATCH_BLOBS + 1))
    bed.catalog.owes.clear()

    bed.run()

    assert {step["blobs_total"] for step in bed.progress if step} == {4 * RESYNC_BATCH_BLOBS}

    has_half = Bed()
    has_half.catalog.name(*range(1, 4 * RESYNC_BATCH_BLOBS + 1, 2), holders=(N1, N2))
    has_half.catalog.name(*range(2, 4 * RESYNC_BATCH_BLOBS + 1, 2))
    has_half.disk.here = {blob(number) for number in range(1, 4 * RESYNC_BATCH_BLOBS + 1, 2)}

    has_half.run()

    for step in filter(None, has_half.progress):
        assert abs(step["blobs_total"] - 2 * RESYNC_BATCH_BLOBS) <= 1


def test_total_for_a_returning_member_is_known_from_the_start() -> None:
    """Such a member has all the old blobs, so extrapolation alone would underestimate the total."""
    bed, old = Bed(), 20 * RESYNC_BATCH_BLOBS
    bed.catalog.name(*range(1, old), holders=(N1, N2))
    bed.disk.here = set(bed.catalog.rows)
    bed.catalog.name(*range(old, old + 6 * RESYNC_BATCH_BLOBS))

    bed.run()

    assert {step["blobs_total"] for step in bed.progress if step} == {6 * RESYNC_BATCH_BLOBS}


def test_long_comparison_sends_heartbeats() -> None:
    """The leader warns about a job that is silent for minutes."""
    bed = Bed()
    bed.catalog.name(*range(1, 5000), holders=(N1, N2))
    bed.disk.here = set(bed.catalog.rows)

    bed.run()

    assert bed.progress == [{}]


@pytest.mark.parametrize("size", [SIZE, 16 * MIB])
def test_listed_replicas_found_missing_count_as_lost(size: int) -> None:
    """A disk that loses files must raise an alert even if resync replaces them before a scrub.

    Replicas that were listed as missing are not losses.
    """
    bed = Bed()
    bed.catalog.name(1, 2, 3, holders=(N1, N2), size=size)
    bed.catalog.name(4, 5, size=size)
    bed.disk.here = {blob(3)}

    bed.run()

    assert sorted(bed.missed) == [blob(1), blob(2)]


@pytest.mark.parametrize("full", [True, False])
def test_first_blobs_do_not_skew_the_size_estimate(full: bool) -> None:
    """A few large blobs at the start must not inflate the estimated total."""
    bed = Bed()
    bed.catalog.name(1, 2, 3, 4, size=400 * MIB)
    bed.catalog.name(*range(5, 85))

    bed.run(full=full)

    assert {step["bytes_total"] for step in bed.progress} == {1600 * MIB + 80 * SIZE}


def test_unavailable_blob_is_reported_missing_and_the_comparison_ends() -> None:
    """One lost blob must not keep a member in comparisons forever."""
    bed = Bed()
    bed.catalog.name(1, 2, 3, 4, holders=(N1, N2))
    bed.disk.errors = {
        blob(1): Unavailable("n1 is away"),
        blob(2): Corruption("gone"),
        blob(3): DiskFull("full"),
    }

    values = bed.run()

    assert values["failed"] == 3
    assert bed.disk.pulled == [blob(4)]
    assert set(bed.catalog.owes) == {blob(1), blob(2), blob(3)}
    assert N2 not in bed.catalog.rows[blob(1)].holders


def test_lagging_leader_still_finds_missing_replicas() -> None:
    """A blob's sole holder may be removed once the leader's catalog shows no missing replicas."""
    bed = Bed()
    # The leader has not applied this yet, and n2 has lost the file.
    bed.catalog.name(1, holders=(N1, N2))
    bed.disk.errors = {blob(1): Unavailable("n1 is away")}

    bed.run()

    owed = bed.leaders_view.peek(lambda view: view.owed(N2, b"", 9))
    assert [one.blob for one in owed] == [blob(1)]


def test_a_report_that_was_not_committed_fails_the_job() -> None:
    """A replica counts only once the catalog lists it. The next comparison reports it again."""
    bed = Bed()
    bed.catalog.name(1, 2)
    bed.catalog.refuses_reports = True
    with pytest.raises(Unavailable):
        bed.run()
    pulled = list(bed.disk.pulled)
    bed.catalog.refuses_reports = False

    bed.run()

    assert bed.catalog.owes == {}
    assert sorted(bed.disk.pulled) == [blob(1), blob(2)]
    assert len(pulled) == len(set(pulled))


def test_results_share_a_report_and_the_last_are_not_delayed() -> None:
    """Each report is a log entry that every member must sync."""
    bed = Bed()
    bed.catalog.name(*range(1, 101))
    with patch.object(puller_module, "GATHER_S", 3600):
        bed.run()
    assert [len(gained) for gained, _ in bed.catalog.reports] == [100]


def test_truncated_response_fails_the_job_without_repeating_pulls() -> None:
    """Blobs that were already pulled are not pulled again."""
    bed = Bed()
    bed.catalog.name(*range(1, 101))
    bed.peers.cut_after = 3
    with pytest.raises(Unavailable), patch.object(puller_module, "GATHER_S", 0):
        bed.run()
    assert 0 < len(bed.catalog.owes) < 100
    bed.peers.cut_after = None

    bed.run()

    assert sorted(bed.disk.pulled) == [blob(n) for n in range(1, 101)]
    assert bed.catalog.owes == {}


def test_blob_deleted_meanwhile_is_no_failure_and_leaves_no_file() -> None:
    """P14: the pull unlinks the file itself if it arrives after garbage collection has passed."""
    bed = Bed()
    bed.catalog.name(1, 2, 3)

    def forget(name: BlobId) -> None:
        bed.catalog.rows.pop(blob(2), None)  # Blob 2 is deleted while blob 1 is being pulled.
        bed.catalog.owes.pop(blob(2), None)
        bed.leaders_view.apply()

    bed.disk.on_pull = forget

    values = bed.run()

    assert values["failed"] == 0
    # A deleted blob is not progress, or a stuck resync would look active while clients delete.
    assert (values["bytes_done"], values["bytes_total"]) == (2 * SIZE, 2 * SIZE)
    assert (values["blobs_done"], values["blobs_total"]) == (2, 2)
    assert bed.disk.here == {blob(1), blob(3)}
    assert all(blob(2) not in gained for gained, _ in bed.catalog.reports)


def test_a_blob_that_its_holders_unlink_while_it_is_copied_is_no_failure() -> None:
    """The object was deleted, so this must not be reported as damage."""
    bed = Bed()
    bed.catalog.name(1)
    bed.disk.on_pull = lambda _: bed.catalog.rows.clear()
    bed.disk.errors[blob(1)] = Corruption("no good copy of block 7 found")

    assert bed.run()["failed"] == 0
    assert not any(gained or lost for gained, lost in bed.catalog.reports)


def test_replica_lost_before_its_report_is_not_counted() -> None:
    """P7: a read may report the new replica as corrupt while its own report waits for a leader."""
    bed = Bed()
    bed.catalog.name(1, 2)

    def put_away(name: BlobId) -> None:
        if name == blob(1):
            asyncio.get_running_loop().call_soon(bed.disk.here.discard, name)

    bed.disk.on_pull = put_away
    values = bed.run()

    assert values["failed"] == 1
    assert set(bed.catalog.owes) == {blob(1)}


def test_messages_and_parallel_pulls_are_bounded() -> None:
    """P18: many blobs are split into several requests, with few in flight."""
    bed = Bed()
    bed.catalog.name(*range(1, 3001))

    bed.run()

    assert sum(bed.peers.requests) == 3000
    assert max(bed.peers.requests) == RESYNC_BATCH_BLOBS
    assert 1 < bed.disk.at_once_max <= RESYNC_PARALLEL


def test_small_blobs_are_batched_and_omitted_ones_pulled_singly() -> None:
    """Batches are bounded and counted once. Large and omitted blobs are pulled one by one."""
    bed = Bed()
    bed.catalog.name(*range(1, 101))
    bed.catalog.name(200, size=RESYNC_BUNDLE_BLOB_BYTES + 1)
    bed.disk.bundles.gives = frozenset(blob(n) for n in range(1, 90))
    bed.disk.here = {blob(5)}

    values = bed.run()

    asked = bed.disk.bundles.asked
    assert sorted(name for names in asked for name in names) == [blob(n) for n in range(1, 101)]
    assert max(map(len, asked)) == RESYNC_BUNDLE_BLOBS
    assert sorted(bed.disk.pulled) == sorted(set(bed.catalog.rows) - {blob(5)})
    assert values["blobs_done"] == 101
    assert bed.catalog.owes == {}
    assert bed.metrics_of("sos_resync_pulled_blobs") == 100


def test_large_blobs_go_in_messages_of_their_own() -> None:
    """A crash repeats at most the blobs that were in flight."""
    bed = Bed()
    bed.catalog.name(*range(1, 6), size=70 * MIB)

    bed.run()

    assert bed.peers.requests == [1] * 5


def test_the_leader_compares_itself_too() -> None:
    """The leader may be the member that was down, and then pulls without a connection."""
    bed = Bed()
    bed.catalog.name(1, holders=(N1, N2))
    own = Resync(
        access=cast(CatalogClient, bed.catalog),
        members=addresses_of(N1, N2),
        files=cast(BlobFiles, bed.disk),
        peers=cast(PeerClient, None),
        puller=bed.puller,
        self_id=N2,
        ids=SystemIds(),
    )

    values = asyncio.run(own.run(N2, full=True, report=bed.progress.append))

    assert values["blobs_done"] == 1
    assert bed.disk.pulled == [blob(1)]


def test_removed_member_is_not_resynced() -> None:
    """Only current members are resynced."""
    with pytest.raises(Unavailable):
        Bed().run(node=NodeId("n9@0000000000000009"))


def test_retries_of_blobs_without_a_holder_are_limited() -> None:
    """Retrying thousands of lost blobs would fill the logs and delay the recoverable ones."""
    bed, count = Bed(), 2 * RESYNC_BATCH_BLOBS
    bed.catalog.name(*range(1, count + 1), holders=())
    bed.disk.errors = dict.fromkeys(bed.catalog.rows, Corruption("no good copy"))

    async def tried(*, full: bool) -> int:
        bed.peers.requests.clear()
        values = await bed.resync.run(N2, full=full, report=bed.progress.append)
        assert values["failed"] == count
        return sum(bed.peers.requests)

    async def passes() -> None:
        assert await tried(full=False) == count  # Quarantined replicas may allow a rebuild.
        bed.catalog.name(count + 1)
        assert await tried(full=False) < 100
        assert bed.disk.pulled == [blob(count + 1)]
        assert await tried(full=True) == count
        assert await tried(full=False) < 100

    asyncio.run(passes())


def test_one_successful_retry_retries_all_blobs_without_a_holder() -> None:
    """Once space or a disk has recovered, the blobs must not be retried only 32 at a time."""
    bed, count = Bed(), 100
    bed.catalog.name(*range(1, count + 1), holders=())
    bed.disk.errors = dict.fromkeys(bed.catalog.rows, Corruption("no good copy"))

    async def passes() -> None:
        for _ in range(3):
            await bed.resync.run(N2, full=False, report=bed.progress.append)
            bed.disk.errors = {}

    asyncio.run(passes())

    assert bed.catalog.owes == {}
