"""Garbage collection unlinks deleted blobs and orphans below the watermark, and nothing else."""

import asyncio
import errno
import sys
from collections.abc import Collection
from contextlib import suppress
from copy import replace
from dataclasses import dataclass, field
from typing import cast
from unittest.mock import Mock

import pytest

from sos.base.errors import EXIT_DISK, FatalStop, Unavailable
from sos.blob.rate_limit import DiskBudget
from sos.blob.store.files import BlobFiles
from sos.blob.store.inventory import SortedIds
from sos.blob.store.quarantine import QuarantinedFile
from sos.catalog.schema.commands import BeginHold, EndHold, RaiseGcWatermark, RenewHold
from sos.catalog.schema.model import BlobId, NodeId
from sos.catalog.schema.replicas.erasure import SetErasure
from sos.host.filesystem import files
from sos.service.catalog_access.client import CatalogClient
from sos.workers.gc import GarbageCollector
from sos.workers.inventory.passes import Inventory
from sos.workers.repair.messages import Counts
from tests.support.clock import ManualClock
from tests.support.samples.erasure import SCHEME, SIZE_BYTES, encoding
from tests.support.samples.worker_catalog import MODES, worker_catalog

N1, N2, N3, REMOVED = (NodeId(f"n{number}@{number:016x}") for number in range(1, 5))
HOLD, LATER_HOLD = b"h" * 16, b"l" * 16


def blob(index: int, number: int = 0) -> BlobId:
    return BlobId(index.to_bytes(8, "big") + number.to_bytes(8, "big"))


@dataclass
class FakeFiles:
    """A directory in memory."""

    here: set[BlobId] = field(default_factory=set)
    pinned: set[BlobId] = field(default_factory=set)
    unnamed: set[BlobId] = field(default_factory=set)
    bad: list[QuarantinedFile] = field(default_factory=list)
    # Blobs that do not fit in the remaining space.
    too_large: set[BlobId] = field(default_factory=set)

    async def repairable(self, sizes: dict[BlobId, int]) -> list[BlobId]:
        return [name for name in sizes if name not in self.too_large]

    async def quarantined(self) -> list[QuarantinedFile]:
        return list(self.bad)

    async def absent(self, names: list[BlobId]) -> list[BlobId]:
        return [name for name in names if name not in self.here]

    async def remove_quarantined(self, copies: list[QuarantinedFile]) -> None:
        self.bad = [copy for copy in self.bad if copy not in copies]

    async def drop(self, name: BlobId) -> bool:
        if name in self.pinned:
            return False
        self.here.discard(name)
        return True

    async def partial_downloads(self) -> list[BlobId]:
        return sorted(self.unnamed)

    async def remove_stale_partials(self, *, but: Collection[BlobId] = ()) -> int:
        self.unnamed.intersection_update(but)
        return 0

    async def list_ids(self, names, after, through):
        ids = SortedIds(b"".join(sorted(b for b in self.here if after < b <= through)))
        return {"": [("00", ids)]}

    async def wrong_sized_on(self, path, sizes):
        return []


async def _nothing() -> None:
    """Do nothing, as these tests have no catalog snapshots."""


class Bed:
    def __init__(self, catalog) -> None:
        self.catalog, self.files, self.clock = catalog, FakeFiles(), ManualClock()
        self.has_only_copy = False
        self.collector = GarbageCollector(
            access=cast(CatalogClient, self.catalog),
            members=catalog.members,
            files=cast(BlobFiles, self.files),
            clock=self.clock,
            unlink_delay_s=10.0,
            sweep_period_s=60.0,
            remove_unread=_nothing,
            has_only_copy=lambda: self.has_only_copy,
        )

    async def run_until(self, turns: asyncio.Semaphore, count: int) -> None:
        """Run the collector until its loops have released ``turns`` often enough."""
        task = asyncio.ensure_future(self.collector.run())
        for _ in range(count):
            await asyncio.wait_for(turns.acquire(), 10)
        task.cancel()

    def write_and_delete(self, *blobs: BlobId) -> None:
        self.catalog.add(*blobs)
        self.catalog.delete(*blobs)

    def unlink(self) -> None:
        asyncio.run(self.collector.unlink_forgotten())

    def find_orphans(self) -> None:
        inventory = Inventory(
            access=self.catalog,
            files=self.files,
            verify=None,
            budget=DiskBudget(self.clock, lambda _: False),
            clock=self.clock,
            self_id=N1,
            position_path=self.catalog.store.file.with_name("inventory"),
        )

        async def run() -> None:
            routine = asyncio.create_task(inventory.run_routinely(self.collector, 3600))
            await asyncio.sleep(0)
            await inventory.run_now(Counts())
            routine.cancel()

        asyncio.run(run())

    def sweep(self) -> None:
        """Find the orphans and, after the delay, unlink them."""
        self.find_orphans()
        self.clock.advance(10.1)
        asyncio.run(self.collector.sweep())


@pytest.fixture(params=MODES)
def bed(request, tmp_path):
    with worker_catalog(tmp_path, MODES[request.param]) as catalog:
        yield Bed(catalog)


@pytest.mark.skipif(sys.platform != "linux", reason="commits sync on other systems")
@pytest.mark.parametrize("collect", [Bed.unlink, Bed.sweep])
def test_blob_stays_while_the_checkpoint_references_it(bed: Bed, collect) -> None:
    bed.files.here = {blob(1)}
    bed.catalog.add(blob(1))
    bed.catalog.store.wants_checkpoints = True
    bed.catalog.delete(blob(1))
    bed.catalog.do(RaiseGcWatermark(watermark_index=2))
    for _ in range(2):
        collect(bed)
        bed.clock.advance(10.1)
    assert bed.files.here == {blob(1)}

    bed.catalog.store.take_checkpoint()
    collect(bed)

    assert not bed.files.here


@pytest.mark.skipif(sys.platform != "linux", reason="commits sync on other systems")
@pytest.mark.parametrize("is_lost_again", [False, True])
def test_quarantined_file_stays_until_its_repair_is_durable(bed: Bed, monkeypatch, is_lost_again):
    copy = QuarantinedFile(blob(6), "6")
    bed.files.bad = [copy]
    bed.files.here = {copy.blob}
    bed.catalog.add(copy.blob, holders=())
    bed.catalog.store.wants_checkpoints = True
    bed.catalog.set_holders(copy.blob, holders=(N1, N2, N3))
    during_wait = []

    async def take_checkpoint(_):
        during_wait.extend(bed.files.bad)
        if is_lost_again:
            bed.catalog.set_holders(copy.blob, holders=())
        bed.catalog.store.take_checkpoint()

    monkeypatch.setattr(asyncio, "sleep", take_checkpoint)
    asyncio.run(bed.collector.clean_quarantine())

    assert during_wait == [copy]
    assert bed.files.bad == ([copy] if is_lost_again else [])


@pytest.mark.parametrize("collect", [Bed.unlink, Bed.sweep])
def test_failed_sync_of_the_catalog_unlinks_nothing_and_is_fatal(bed: Bed, monkeypatch, collect):
    bed.files.here = {blob(1)}
    bed.write_and_delete(blob(1))
    bed.catalog.raise_watermark(2)
    bed.unlink()
    bed.clock.advance(10.1)

    with monkeypatch.context() as patch:
        patch.setattr(files, "sync_data", Mock(side_effect=OSError(errno.EIO, "I/O error")))
        with pytest.raises(FatalStop):
            collect(bed)

    assert bed.files.here == {blob(1)}
    assert [stop.exit_code for stop in bed.catalog.fatal_stops] == [EXIT_DISK]


def test_deleted_blob_is_unlinked_after_a_delay(bed: Bed) -> None:
    """A blob is unlinked no sooner than 10 s after this node applied its deletion."""
    bed.files.here = {blob(5)}
    bed.write_and_delete(blob(5))
    bed.unlink()
    bed.clock.advance(9.9)
    bed.unlink()
    assert bed.files.here == {blob(5)}

    bed.clock.advance(0.2)
    bed.unlink()

    assert bed.files.here == set()


@pytest.mark.parametrize("error", [MemoryError(), RuntimeError("can't start new thread")])
def test_collector_survives_a_resource_shortage(
    bed: Bed, monkeypatch: pytest.MonkeyPatch, error: Exception
) -> None:
    """Nothing supervises the task, and without it no delete would free space."""
    turns = asyncio.Semaphore(0)

    async def short() -> None:
        turns.release()
        raise error

    monkeypatch.setattr(bed.collector, "poll_interval_s", 0.0)
    monkeypatch.setattr(bed.collector, "sweep", short)
    asyncio.run(bed.run_until(turns, 2))


def test_long_sweep_does_not_delay_unlinking(bed: Bed, monkeypatch: pytest.MonkeyPatch) -> None:
    """P14: a sweep of millions of files takes minutes."""
    turns = asyncio.Semaphore(0)

    async def unlink() -> None:
        turns.release()

    monkeypatch.setattr(bed.collector, "poll_interval_s", 0.0)
    monkeypatch.setattr(bed.collector, "sweep", asyncio.Event().wait)
    monkeypatch.setattr(bed.collector, "unlink_forgotten", unlink)
    asyncio.run(bed.run_until(turns, 3))


def test_each_deleted_blob_has_its_own_delay(bed: Bed) -> None:
    """A blob that was deleted later is unlinked later."""
    bed.files.here = {blob(5), blob(6)}
    bed.write_and_delete(blob(5))
    bed.unlink()
    bed.clock.advance(6)
    bed.write_and_delete(blob(6))
    bed.unlink()
    bed.clock.advance(5)

    bed.unlink()

    assert bed.files.here == {blob(6)}


def test_many_deleted_blobs_share_one_delay(bed: Bed) -> None:
    """With a separate delay per page, clients that overwrite 100 blobs a second would fill the
    disk.
    """
    blobs = [blob(1, number) for number in range(2499)]
    bed.write_and_delete(*blobs)
    bed.files.here = set(blobs[1000:])  # As after a restart.
    bed.unlink()
    bed.clock.advance(10.1)

    bed.unlink()

    assert bed.files.here == set()


def test_startup_leaves_deletions_below_the_watermark_to_the_sweep(bed: Bed) -> None:
    """P14: there may be a million such rows."""
    bed.files.here = {blob(5), blob(6)}
    bed.write_and_delete(blob(5))
    bed.catalog.add(blob(6))
    bed.catalog.raise_watermark(10)
    bed.catalog.delete(blob(6))
    bed.unlink()
    bed.clock.advance(10.1)
    bed.unlink()
    assert bed.files.here == {blob(5)}

    bed.sweep()

    assert bed.files.here == set()


def test_pinned_blob_is_retried_without_blocking_others(bed: Bed) -> None:
    """Unlinking skips pinned blobs and retries them later."""
    bed.files.here = {blob(5), blob(6)}
    bed.files.pinned = {blob(5)}
    bed.write_and_delete(blob(5), blob(6))
    bed.unlink()
    bed.clock.advance(11)
    bed.unlink()
    assert bed.files.here == {blob(5)}

    bed.files.pinned.clear()
    bed.clock.advance(11)
    bed.unlink()

    assert bed.files.here == set()


def test_sweep_is_skipped_while_a_quarantined_catalog_has_unique_writes(bed: Bed) -> None:
    """P1: the quarantined catalog references these files."""
    bed.files.here, bed.has_only_copy = {blob(5)}, True
    bed.catalog.raise_watermark(10)
    bed.sweep()
    assert bed.files.here == {blob(5)}

    bed.has_only_copy = False
    bed.clock.advance(600.0)
    bed.sweep()

    assert bed.files.here == set()


def test_sweep_removes_only_unreferenced_blobs_below_the_watermark(bed: Bed) -> None:
    """P13: the sweep never unlinks a blob that is referenced or may still become referenced."""
    orphan, named, young = blob(5), blob(6), blob(10)
    bed.files.here = {orphan, named, young, blob(11)}
    bed.catalog.add(named, blob(11))
    bed.catalog.raise_watermark(10)

    bed.sweep()

    assert bed.files.here == {named, young, blob(11)}


def test_sweep_waits_for_reads_in_progress(bed: Bed) -> None:
    """An old blob that was overwritten a moment ago looks like an orphan."""
    bed.files.here = {blob(5)}
    bed.catalog.raise_watermark(10)
    bed.find_orphans()

    for _ in range(2):
        asyncio.run(bed.collector.sweep())
        bed.clock.advance(9.9)

    assert bed.files.here == {blob(5)}


def test_the_sweep_goes_through_all_pages(bed: Bed) -> None:
    """P14: there are more orphans than fit in a page."""
    named = {blob(5, 7), blob(5, 2400)}
    kept = {blob(10, number) for number in range(50)} | named
    bed.files.here = {blob(5, number) for number in range(2450)} | kept
    bed.catalog.add(*named)
    bed.catalog.raise_watermark(10)

    bed.sweep()

    assert bed.files.here == kept


def test_quarantined_file_stays_while_it_may_be_needed(bed: Bed) -> None:
    """P7: the file may hold the last intact block. A removed member does not count."""
    forgotten, named, young = (QuarantinedFile(blob(index), str(index)) for index in (5, 6, 10))
    bed.files.bad = [young, named, forgotten]
    bed.files.here = {named.blob}
    bed.catalog.add(named.blob)
    bed.catalog.raise_watermark(10)

    for holders in ((), (N2,), (N2, REMOVED)):
        bed.catalog.set_holders(named.blob, holders=holders)
        bed.clock.advance(601)
        asyncio.run(bed.collector.clean_quarantine())
        assert bed.files.bad == [young, named], "P7: a file that may be the last copy was deleted"

    bed.catalog.set_holders(named.blob, holders=(N2, N3))
    bed.clock.advance(601)
    asyncio.run(bed.collector.clean_quarantine())
    assert bed.files.bad == [young]


@pytest.mark.parametrize("bed", ["all"], indirect=True)
def test_quarantined_file_stays_until_it_is_replaced(bed: Bed) -> None:
    """P7: one of the two listed holders may be dead, and the other may have a corrupt block.

    On a disk at its reserve, the quarantined file entitles the repair to more space.
    """
    copy = QuarantinedFile(blob(6), "6")
    bed.files.bad = [copy]
    bed.catalog.add(copy.blob, holders=(N2, N3))
    asyncio.run(bed.collector.clean_quarantine())
    assert bed.files.bad == [copy]

    bed.files.here = {copy.blob}
    bed.clock.advance(601)
    asyncio.run(bed.collector.clean_quarantine())
    assert bed.files.bad == []


def test_quarantined_file_is_removed_if_the_repair_needs_its_space(bed: Bed) -> None:
    """This holds above the reserve too. Otherwise repair and cleanup would wait for each other."""
    copy = QuarantinedFile(blob(6), "6")
    bed.files.bad = [copy]
    bed.catalog.add(copy.blob, holders=(N2, N3))
    bed.files.too_large = {copy.blob}

    asyncio.run(bed.collector.clean_quarantine())

    assert bed.files.bad == []


def test_quarantined_replica_does_not_count_towards_the_quorum(bed: Bed) -> None:
    """P7: the catalog still lists this node as a holder if its gateway died before reporting."""
    copy = QuarantinedFile(blob(6), "6")
    bed.files.bad = [copy]
    bed.catalog.add(copy.blob, holders=(N1, N2))
    bed.files.too_large = {copy.blob}  # The file is then not kept for its repair.
    asyncio.run(bed.collector.clean_quarantine())
    assert bed.files.bad == [copy]

    bed.files.here = {copy.blob}
    bed.clock.advance(601)
    asyncio.run(bed.collector.clean_quarantine())
    assert bed.files.bad == []


@pytest.mark.parametrize(
    ("holders", "has_leader", "stays"),
    [((N2, N3), True, False), ((N2, N3), False, True), ((REMOVED,), True, True)],
    ids=["others have it", "they may be gone for good", "`sos recover` left them out"],
)
def test_partial_download_stays_while_no_member_holds_the_blob(
    bed: Bed, holders: tuple[NodeId, ...], has_leader: bool, stays: bool
) -> None:
    bed.files.unnamed, bed.catalog.has_leader = {blob(1), blob(2)}, has_leader
    bed.catalog.add(blob(1), holders=holders)

    with suppress(Unavailable):
        asyncio.run(bed.collector.remove_stale_partials())

    assert (blob(1) in bed.files.unnamed) == stays
    assert (blob(2) in bed.files.unnamed) != has_leader


def applied_index(bed: Bed) -> int:
    return bed.catalog.peek(lambda view: view.applied_index)


def upload(bed: Bed) -> BlobId:
    """Store a blob whose upload begins now."""
    name = blob(applied_index(bed))
    bed.catalog.add(name, size_bytes=SIZE_BYTES)
    bed.files.here.add(name)
    return name


def files_left(bed: Bed) -> set[BlobId]:
    bed.unlink()
    bed.clock.advance(10.1)
    bed.unlink()
    return bed.files.here


def test_narrowed_hold_keeps_exactly_the_blobs_of_its_snapshot(bed: Bed) -> None:
    old = upload(bed)
    bed.catalog.do(BeginHold(hold=HOLD, lease_s=60))
    bed.catalog.delete(upload(bed))
    recent = upload(bed)
    snapshot_index = applied_index(bed)
    bed.catalog.delete(old, recent)
    bed.catalog.delete(upload(bed))
    assert len(files_left(bed)) == 4, "P13"

    bed.catalog.do(RenewHold(hold=HOLD, snapshot_index=snapshot_index), RenewHold(hold=HOLD))
    bed.catalog.delete(upload(bed))
    assert files_left(bed) == {old, recent}, "P13"

    later = upload(bed)
    bed.catalog.do(BeginHold(hold=LATER_HOLD, lease_s=60))
    bed.catalog.delete(later)
    assert files_left(bed) == {old, recent, later}, "P13"
    bed.catalog.do(EndHold(hold=HOLD))
    assert files_left(bed) == {later}
    bed.catalog.do(EndHold(hold=LATER_HOLD))
    assert not files_left(bed), "P14"


def test_narrowed_hold_judges_a_fragment_by_its_parent(bed: Bed) -> None:
    def encode_and_delete(parent: BlobId) -> set[BlobId]:
        fragments = tuple(
            replace(fragment, blob=blob(applied_index(bed), number))
            for number, fragment in enumerate(encoding().fragments, 1)
        )
        bed.catalog.do(replace(encoding(), blob=parent, fragments=fragments))
        assert bed.catalog.record(parent).fragments == fragments
        bed.catalog.delete(parent)
        names = {fragment.blob for fragment in fragments}
        bed.files.here |= names
        return names

    bed.catalog.do(SetErasure(scheme=SCHEME), BeginHold(hold=HOLD, lease_s=60))
    needed = upload(bed)
    bed.catalog.do(RenewHold(hold=HOLD, snapshot_index=applied_index(bed)))
    kept = encode_and_delete(needed)
    encode_and_delete(upload(bed))

    assert files_left(bed) == {needed, *kept}, "P13"


def test_hold_keeps_the_blobs_that_were_deleted_after_it(bed: Bed) -> None:
    """P13, P14: neither the list of deleted blobs nor the sweep unlinks a held blob."""
    before, after = blob(1), blob(2)
    bed.files.here = {before, after}
    bed.write_and_delete(before)
    bed.catalog.do(BeginHold(hold=HOLD, lease_s=60))
    bed.write_and_delete(after)
    bed.catalog.raise_watermark(4)
    bed.unlink()
    bed.sweep()
    bed.unlink()
    assert bed.files.here == {after}, "P13"

    bed.catalog.do(EndHold(hold=HOLD))
    bed.unlink()
    assert not bed.files.here, "P14"


def test_sweep_waits_only_for_holds_that_began_before_it(bed: Bed) -> None:
    bed.files.here = {blob(1)}
    bed.catalog.do(BeginHold(hold=HOLD, lease_s=60))
    bed.write_and_delete(blob(1))
    bed.catalog.raise_watermark(6)
    bed.sweep()
    assert bed.files.here, "P13"

    bed.catalog.do(BeginHold(hold=LATER_HOLD, lease_s=60), EndHold(hold=HOLD))
    bed.sweep()
    assert not bed.files.here, "P14"
