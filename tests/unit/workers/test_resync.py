"""Resync on a real catalog: comparison, pulls and reports, with and without a replica count."""

import asyncio
import random
from collections.abc import Callable, Mapping, Sequence
from contextlib import asynccontextmanager
from copy import replace
from dataclasses import dataclass, field
from functools import partial
from types import SimpleNamespace
from unittest.mock import patch

import pytest
from msgspec import msgpack

from sos.base.errors import Corruption, DiskFull, Unavailable
from sos.base.limits import (
    MIB,
    RESYNC_BUNDLE_BLOB_BYTES,
    RESYNC_BUNDLE_BLOBS,
    RESYNC_PARALLEL,
)
from sos.base.reporting.metrics import Metrics
from sos.base.timing.clock import SystemClock
from sos.blob.rate_limit import DiskBudget, unthrottled
from sos.blob.rpc.batch_fetch import WantedBlob
from sos.blob.rpc.handshake import PeerAddress
from sos.blob.store.inventory import SortedIds
from sos.catalog.schema.commands import ReportHolders
from sos.catalog.schema.model import BlobId, NodeId
from sos.catalog.schema.replicas.placement import SetReplicas
from sos.catalog.store.reading.views import View
from sos.service.replicas.plan import Conditions
from sos.workers.inventory.passes import Inventory
from sos.workers.repair.messages import Order, ResyncMember
from sos.workers.repair.orders import ROUTE, Orders
from sos.workers.repair.resync import Resync
from sos.workers.resync import pull as puller_module
from sos.workers.resync.pull import Puller
from tests.support.samples.catalog import NODES
from tests.support.samples.worker_catalog import worker_catalog

N1, N2, N3 = NODES[:3]
BATCH_BLOBS = 128
SIZE = 20_000


def blob(number: int) -> BlobId:
    return BlobId(number.to_bytes(16, "big"))


@dataclass
class FakeBundles:
    """A fake batch reader. By default it supplies nothing."""

    disk: FakeDisk
    gives: frozenset[BlobId] = frozenset()
    asked: list[list[BlobId]] = field(default_factory=list)

    def sources(self, holders: Sequence[PeerAddress]) -> tuple[PeerAddress, ...]:
        return tuple(holder for holder in holders if holder.node != N2)

    async def absent_on_all(self, *_: object) -> frozenset[BlobId]:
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

    async def verify(self, *, blob_id: BlobId, **_: object) -> bool:
        return blob_id in self.here

    async def list_ids(self, names, after, through):
        ids = SortedIds(b"".join(sorted(b for b in self.here if after < b <= through)))
        return {"": [("00", ids)]}

    async def wrong_sized_on(self, path, sizes):
        return []

    async def absent(self, names: Sequence[BlobId]) -> list[BlobId]:
        return [name for name in names if name not in self.here]

    async def repairable(self, sizes: Mapping[BlobId, int]) -> list[BlobId]:
        return []

    def has_room(self) -> bool:
        return not self.is_low

    async def drop(self, name: BlobId) -> bool:
        self.here.discard(name)
        return True


class BlobPort:
    """Passes the leader's orders to the member's side of the route."""

    orders = None

    @asynccontextmanager
    async def call(self, peer, method, target, *, body):
        assert (method, target) == ("POST", ROUTE)
        order = msgpack.decode(body, type=Order)
        yield SimpleNamespace(body=partial(self.orders._encoded_replies, order))


class Bed:
    """Resyncs n2. With two replicas it is the only possible target, because the others are full."""

    def __init__(self, catalog):
        self.catalog, self.disk, self.metrics = catalog, FakeDisk(), Metrics()
        self.missed, self.progress, self.reports = [], [], []
        self.refuses_reports = False
        self.leader = N2
        self.puller = Puller(
            access=catalog,
            members=catalog.members,
            files=self.disk,
            replicas=self.disk,
            bundles=self.disk.bundles,
            link=self,
            throttle=unthrottled,
            metrics=self.metrics,
            self_id=N2,
            on_missed=self.missed.append,
            take_back=lambda _: asyncio.sleep(0),
        )
        self.peers = BlobPort()

    def add(self, *numbers, holders=(N1,), size=SIZE):
        self.catalog.add(*map(blob, numbers), holders=holders, size_bytes=size)

    def missing(self):
        records = self.catalog.peek(View.blobs)
        return {int.from_bytes(one.blob) for one in records if N2 not in one.holders}

    async def report_holders(self, gained, lost, checked_index=0):
        if self.refuses_reports:
            raise Unavailable("no leader")
        self.reports.append((gained, lost))
        sequence = self.catalog.log.index
        self.catalog.do(
            ReportHolders(node=N2, sequence=sequence, gained=tuple(gained), lost=tuple(lost))
        )

    def run(self, *, compares=True, retries_lost=False, node=N2):
        orders = Orders(
            access=self.catalog,
            members=self.catalog.members,
            inventory=Inventory(
                access=self.catalog,
                files=self.disk,
                verify=partial(self.puller.pull, download=False),
                budget=DiskBudget(SystemClock(), lambda _: False),
                clock=SystemClock(),
                self_id=N2,
                position_path=None,
            ),
            peers=self.peers,
            puller=self.puller,
            dropper=SimpleNamespace(drop=None),
            recoder=SimpleNamespace(run=None),
            self_id=N2,
        )
        self.peers.orders = orders
        resync = Resync(self.catalog, replace(orders, self_id=self.leader), Metrics())
        conditions = Conditions(reachable=(N1, N2, N3), full=(N1, N3))

        async def run_jobs():
            if is_separate := compares and self.catalog.replicas:
                await resync.run(ResyncMember(node, conditions, compares=True), lambda _: None)
            job = ResyncMember(node, conditions, compares and not is_separate, retries_lost)
            return await resync.run(job, self.progress.append)

        return asyncio.run(run_jobs())


@pytest.fixture(params=["all", "two replicas"])
def bed(request, tmp_path, monkeypatch):
    """Pages and batches are small, so that a few hundred blobs cross their boundaries."""
    monkeypatch.setattr("sos.workers.repair.ranges.ROWS", 7)
    monkeypatch.setattr("sos.workers.repair.ranges.RESYNC_BATCH_BLOBS", BATCH_BLOBS)
    monkeypatch.setattr("sos.workers.repair.orders._REPLY_S", 0.001)
    monkeypatch.setattr("sos.workers.inventory.walk._ROWS", 7)
    monkeypatch.setattr("sos.workers.inventory.walk.RESYNC_BATCH_BLOBS", BATCH_BLOBS)
    with worker_catalog(tmp_path, 2 if request.param == "two replicas" else None) as catalog:
        yield Bed(catalog)


@pytest.mark.parametrize("leader", [N1, N2], ids=["other member", "own range"])
def test_full_comparison_finds_replicas_not_listed_as_missing(bed, leader):
    """Exactly the absent blobs are pulled, and the listed ones among them count as lost."""
    listed, unlisted = set(range(1, 60, 2)), set(range(2, 60, 4))
    here = set(random.Random(1).sample(range(1, 70), 35))
    bed.add(*listed, holders=(N1, N2))
    bed.add(*unlisted)
    bed.leader, bed.disk.here = leader, set(map(blob, here))

    assert bed.run().failed == 0

    assert sorted(bed.disk.pulled) == sorted(map(blob, (listed | unlisted) - here))
    assert sorted(bed.missed) == sorted(map(blob, listed - here))
    assert not bed.missing()


@pytest.mark.parametrize("bed", ["all"], indirect=True)
def test_comparison_shows_its_progress_under_full_replication(bed):
    """A restore or a conversion gives up on a store that shows no progress."""
    bed.add(*range(1, 30), holders=(N1, N2, N3))
    bed.disk.here = set(map(blob, range(1, 30)))
    bed.run()
    assert any(step.examined for step in bed.progress)


def test_writes_do_not_keep_a_job_running(bed):
    bed.add(1)
    bed.disk.on_pull = lambda name: bed.add(int.from_bytes(name) + 1)
    bed.run()
    assert bed.missing() == {2}


def test_change_of_the_replica_count_ends_a_range(bed):
    bed.add(*range(1, 4 * BATCH_BLOBS))
    bed.disk.on_pull = lambda name: name == blob(1) and bed.catalog.do(SetReplicas(replicas=1))
    with pytest.raises(Unavailable, match="number of replicas"):
        bed.run(compares=False)


def test_member_with_a_full_disk_fetches_nothing(bed):
    """Files that are already present are reported, and known gaps add nothing to the log."""
    bed.add(1, 2, 3)
    bed.disk.here, bed.disk.is_low = {blob(2)}, True

    assert bed.run().failed == 2

    assert (bed.missing(), bed.disk.pulled, bed.disk.bundles.asked) == ({1, 3}, [], [])
    assert not any(lost for _, lost in bed.reports)


def test_repair_reads_only_the_affected_blobs(bed):
    bed.add(1, 2, holders=(N1, N2))
    bed.add(3)
    assert bed.run(compares=False).examined == 1
    assert bed.disk.pulled == [blob(3)]


@pytest.mark.parametrize("compares", [True, False])
def test_totals_are_known_from_the_start(bed, compares):
    """Neither the old blobs that the member has nor a few large ones may skew them."""
    bed.add(*range(1, 50), holders=(N1, N2))
    bed.disk.here = set(map(blob, range(1, 50)))
    bed.add(50, 51, size=400 * MIB)
    bed.add(*range(100, 300))

    counts = bed.run(compares=compares)

    totals = {(step.blobs_total, step.bytes_total) for step in bed.progress if step.blobs_total}
    assert totals == {(counts.blobs_done, counts.bytes_done)} == {(202, 800 * MIB + 200 * SIZE)}


def test_unavailable_blob_is_reported_missing_and_the_comparison_ends(bed):
    """One lost blob must not keep a member in comparisons forever."""
    bed.add(1, 2, 3, 4, holders=(N1, N2))
    errors = Unavailable("n1 is away"), Corruption("gone"), DiskFull("full")
    bed.disk.errors = {blob(number): error for number, error in enumerate(errors, 1)}

    assert bed.run().failed == 3
    assert bed.missing() == {1, 2, 3}


def test_lagging_leader_still_finds_missing_replicas(bed):
    """A blob's sole holder may be removed once the leader's catalog shows no missing replicas."""
    bed.catalog.unapplied.append(lambda: bed.add(1, holders=(N1, N2)))
    bed.disk.errors = {blob(1): Unavailable("n1 is away")}
    bed.run()
    assert bed.missing() == {1}


def test_a_report_that_was_not_committed_fails_the_job(bed):
    """A replica counts only once the catalog lists it. The next job reports it again."""
    bed.add(1, 2)
    bed.refuses_reports = True
    with pytest.raises(Unavailable):
        bed.run()
    bed.refuses_reports = False

    bed.run()

    assert not bed.missing()
    assert sorted(bed.disk.pulled) == [blob(1), blob(2)]


def test_results_share_a_report_and_the_last_are_not_delayed(bed):
    """Each report is a log entry that every member must sync."""
    bed.add(*range(1, 101))
    with patch.object(puller_module, "GATHER_S", 3600):
        bed.run()
    assert [len(gained) for gained, _ in bed.reports] == [100]


def test_blob_deleted_meanwhile_is_no_failure_and_leaves_no_file(bed):
    """P14: the pull unlinks the file itself if it arrives after garbage collection has passed."""
    bed.add(1, 2, 3, 4)
    bed.disk.on_pull = lambda _: bed.catalog.delete(blob(2), blob(4))
    bed.disk.errors[blob(4)] = Corruption("its holders have unlinked it")

    counts = bed.run()

    # A deleted blob is not progress, or a stuck resync would look active while clients delete.
    assert (counts.blobs_done, counts.blobs_total, counts.failed) == (2, 2, 0)
    assert counts.bytes_done == counts.bytes_total == 2 * SIZE
    assert bed.disk.here == {blob(1), blob(3)}


def test_pull_leaves_an_older_file_of_a_deleted_blob_to_the_collector(bed):
    """The deletion may not be durable yet, and an earlier commit may list the file."""
    bed.add(1, 2)
    bed.disk.here.add(blob(1))
    bed.disk.on_pull = lambda _: bed.catalog.delete(blob(1))

    bed.run()

    assert bed.disk.here == {blob(1), blob(2)}


def test_replica_lost_before_its_report_is_not_counted(bed):
    """P7: a read may report the new replica as corrupt while its own report waits for a leader."""
    bed.add(1, 2)
    bed.disk.on_pull = lambda _: asyncio.get_running_loop().call_soon(
        bed.disk.here.discard, blob(1)
    )

    assert bed.run().failed == 1
    assert bed.missing() == {1}


def test_batches_and_parallel_pulls_are_bounded(bed):
    """P18: a crash repeats at most the blobs that were in flight."""
    bed.add(1, 2, size=70 * MIB)
    bed.add(*range(3, 2 * BATCH_BLOBS + 8))

    with patch.object(bed.puller, "pull", wraps=bed.puller.pull) as pull:
        bed.run()

    assert [len(call.args[0]) for call in pull.mock_calls] == [1, 1, BATCH_BLOBS, BATCH_BLOBS, 5]
    assert 1 < bed.disk.at_once_max <= RESYNC_PARALLEL


def test_small_blobs_are_batched_and_omitted_ones_pulled_singly(bed):
    bed.add(*range(1, 101))
    bed.add(101, size=RESYNC_BUNDLE_BLOB_BYTES + 1)
    bed.disk.bundles.gives = frozenset(map(blob, range(1, 90)))
    bed.disk.here = {blob(5)}

    assert bed.run(compares=False).blobs_done == 101

    asked = bed.disk.bundles.asked
    assert sorted(name for names in asked for name in names) == [blob(n) for n in range(1, 101)]
    assert max(map(len, asked)) == RESYNC_BUNDLE_BLOBS
    assert sorted(bed.disk.pulled) == [blob(n) for n in range(1, 102) if n != 5]
    (rows,) = [one[4] for one in bed.metrics.samples() if one[1] == "sos_resync_pulled_blobs"]
    assert rows[0][1] == 100


def test_removed_member_is_not_resynced(bed):
    with pytest.raises(Unavailable, match="not a member"):
        bed.run(node=NodeId("n9@0000000000000009"))


def test_blobs_without_a_holder_are_tried_only_on_request(bed):
    """Retrying thousands of lost blobs would fill the logs and delay the recoverable ones."""
    bed.add(1, 2, holders=())
    bed.add(3)

    bed.run(compares=False)
    assert bed.missing() == {1, 2}
    bed.run(compares=False, retries_lost=True)
    assert not bed.missing()


def test_retry_of_blobs_without_any_file_adds_nothing_to_the_log(bed):
    """A late report of such a loss would also undo the report of a restored replica."""
    numbers = range(1, 2 * RESYNC_PARALLEL)
    bed.add(*numbers, holders=())

    with patch.object(FakeBundles, "absent_on_all", return_value=frozenset(map(blob, numbers))):
        assert bed.run(compares=False, retries_lost=True).failed == len(numbers)

    assert bed.reports == []
