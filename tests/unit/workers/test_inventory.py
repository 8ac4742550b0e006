"""The inventory finds every difference between real directories and a real catalog."""

import asyncio
import errno
import os
import random
from contextlib import asynccontextmanager, closing
from functools import partial
from math import inf
from pathlib import Path
from types import SimpleNamespace
from unittest.mock import Mock, call

import pytest

from sos.base.errors import Unavailable
from sos.base.reporting.metrics import Metrics
from sos.blob.rate_limit import DiskBudget, unthrottled
from sos.blob.store.files import BlobFiles, prepare_directories
from sos.blob.store.format import file_bytes
from sos.blob.store.layout import blob_path
from sos.catalog.schema.model import BlobId
from sos.host.storage.disk import SystemDisk
from sos.workers import gc
from sos.workers.inventory import listing, passes, sizes, walk
from sos.workers.inventory.position import Position, save_position
from sos.workers.repair.messages import Counts
from sos.workers.resync.protocol import Outcomes, Pulled
from sos.workers.resync.pull import Puller
from tests.support.clock import ManualClock
from tests.support.samples.catalog import NODES
from tests.support.samples.worker_catalog import MODES, worker_catalog

HOUR_S = 3600


def blob(number):
    return BlobId((1).to_bytes(8) + number.to_bytes(7) + bytes([number * 37 % 256]))


class WatchedDisk(SystemDisk):
    lookup_count = 0
    size_count = 0
    unreadable = None

    def size(self, path):
        self.size_count += 1
        return super().size(path)

    def exists(self, path):
        self.lookup_count += 1
        return super().exists(path)

    def listing(self, path):
        if Path(path) == self.unreadable:
            raise OSError(errno.EIO, "Input/output error", path)
        return super().listing(path)


class Bed:
    def __init__(self, directory, catalog):
        prepare_directories(str(directory))
        self.directory = directory
        self.catalog = catalog
        self.clock = ManualClock()
        self.disk = WatchedDisk()
        self.files = BlobFiles(str(directory), on_fatal=pytest.fail, disk=self.disk)
        self.budget = DiskBudget(self.clock, lambda _: False)
        self.verified = []
        self.unverifiable = set()
        self.completed = []
        self.on_verify = lambda blobs: None
        self.polled = asyncio.Event()
        self.restart()

    def restart(self):
        self.collector = gc.GarbageCollector(
            access=self.catalog,
            members=self.catalog.members,
            files=self.files,
            clock=self.clock,
            unlink_delay_s=0.0,
            sweep_period_s=60.0,
            remove_unread=None,
            has_only_copy=lambda: False,
        )
        self.inventory = passes.Inventory(
            access=self.catalog,
            files=self.files,
            verify=self.verify,
            budget=self.budget,
            clock=self.clock,
            self_id=NODES[0],
            position_path=self.directory / "inventory",
        )
        self.inventory.on_completed(self.completed.append)

    async def verify(self, blobs):
        self.on_verify(blobs)
        self.verified += blobs
        yield Outcomes([Pulled(name, False) for name in blobs if name not in self.unverifiable])

    def path(self, name):
        return Path(blob_path(str(self.directory), name))

    def write(self, *blobs):
        for name in blobs:
            self.path(name).touch()
            os.truncate(self.path(name), file_bytes(100_000))

    def run_now(self):
        counts = Counts()
        asyncio.run(self.inventory.run_now(counts))
        return counts

    def poll(self, _):
        self.polled.set()
        return 0

    async def wait(self, seconds):
        """Let time pass, and return the number of completed passes once no pass is due."""
        self.clock.advance(seconds)
        for _ in range(3):
            self.polled.clear()
            await asyncio.wait_for(self.polled.wait(), 60)
        return len(self.completed)

    @asynccontextmanager
    async def routine(self):
        task = asyncio.create_task(self.inventory.run_routinely(self.collector, HOUR_S))
        try:
            yield
        finally:
            task.cancel()
            await asyncio.wait([task])


@pytest.fixture
def bed(request, tmp_path, monkeypatch):
    """Pages and windows are small, so that a hundred blobs cross their boundaries."""
    monkeypatch.setattr(walk, "_ROWS", 7)
    monkeypatch.setattr(walk, "RESYNC_BATCH_BLOBS", 5)
    monkeypatch.setattr(listing, "_WINDOW_IDS", 32)
    monkeypatch.setattr(listing, "_STEP_IDS", 16)
    (tmp_path / "blobs").mkdir()
    with worker_catalog(tmp_path, getattr(request, "param", 2)) as catalog:
        made = Bed(tmp_path / "blobs", catalog)
        monkeypatch.setattr(passes, "until_tick_s", made.poll)
        with closing(made.files):
            yield made


@pytest.mark.parametrize("bed", MODES.values(), indirect=True)
def test_one_pass_finds_losses_unlisted_files_and_orphans(bed):
    blobs = [blob(number) for number in random.Random(1).sample(range(1000), 180)]
    sound, lost, unlisted, elsewhere, orphans = (blobs[start::5] for start in range(5))
    bed.catalog.add(*sound, *lost)
    bed.catalog.add(*unlisted, *elsewhere, holders=NODES[1:3])
    bed.write(*sound, *unlisted, *orphans)
    bed.catalog.raise_watermark(2)

    async def scenario():
        async with bed.routine():
            assert await bed.wait(0) == 1
        await bed.collector.sweep()

    asyncio.run(scenario())

    # Under full replication, repair verifies the unlisted files.
    assert bed.verified == sorted(lost + unlisted if bed.catalog.replicas else lost)
    assert {name for name in blobs if bed.path(name).exists()} == {*sound, *unlisted}


def test_matching_files_cost_no_lookup(bed):
    bed.catalog.add(*map(blob, range(50)))
    bed.catalog.add(*map(blob, range(50, 99)), holders=NODES[1:3])
    bed.write(*map(blob, range(50)))
    bed.disk.lookup_count = 0
    bed.run_now()
    assert (bed.disk.lookup_count, bed.verified) == (0, [])


@pytest.fixture
def large_bed(bed, monkeypatch):
    """A thousand files in one directory, of which about one in twenty is sampled."""
    monkeypatch.setattr(walk, "_ROWS", 1024)
    monkeypatch.setattr(listing, "_WINDOW_IDS", 2048)
    monkeypatch.setattr(sizes, "_NEWEST_FILES", 32)
    bed.blobs = [BlobId(blob(number)[:-1] + b"\x07") for number in range(1, 1001)]
    bed.catalog.add(*bed.blobs)
    bed.write(*bed.blobs)
    return bed


def test_sound_disk_costs_only_a_sample_of_sizes(large_bed):
    large_bed.run_now()
    assert (large_bed.disk.size_count, large_bed.verified) == (32 + 15, [])


@pytest.mark.parametrize("listed_max", [500, 5000])
def test_quick_sample_is_bounded_and_finds_only_what_a_pass_corrects(
    large_bed, listed_max, monkeypatch
):
    monkeypatch.setattr(sizes, "_QUICK_FILES", 8)
    monkeypatch.setattr(sizes, "_QUICK_LISTED_IDS", listed_max)
    if listed_max < len(large_bed.blobs):
        large_bed.disk.unreadable = large_bed.directory / "08"
    assert asyncio.run(large_bed.inventory.has_right_sizes())
    assert 0 < large_bed.disk.size_count <= 8
    large_bed.disk.unreadable = None
    older = large_bed.blobs[:500]
    for name in older:
        os.truncate(large_bed.path(name), 0)

    assert not asyncio.run(large_bed.inventory.has_right_sizes())

    large_bed.run_now()
    assert sorted(large_bed.verified) == older


def test_no_quick_sample_follows_a_pass(large_bed):
    large_bed.run_now()
    large_bed.disk.size_count = 0

    assert asyncio.run(large_bed.inventory.has_right_sizes())
    assert large_bed.disk.size_count == 0


@pytest.mark.parametrize("size_bytes", [0, 4096, 200_000])
@pytest.mark.parametrize("damaged", [slice(-20, -19), slice(300, 364)], ids=["upload", "repair"])
def test_one_wrong_size_in_the_sample_exposes_all_others(large_bed, damaged, size_bytes):
    wrong = [large_bed.blobs[0], *large_bed.blobs[damaged]]
    for name in wrong:
        os.truncate(large_bed.path(name), size_bytes)

    large_bed.run_now()

    assert sorted(large_bed.verified) == wrong
    kept = (large_bed.directory / "quarantine").iterdir()
    assert [path.stat().st_size for path in kept] == [size_bytes] * len(wrong)


def test_files_that_arrive_after_a_crash_do_not_hide_its_last_file(large_bed):
    os.truncate(large_bed.path(large_bed.blobs[-1]), 0)
    later = [BlobId(blob(number)[:-1] + b"\x08") for number in range(2000, 2100)]
    large_bed.catalog.add(*later)
    large_bed.write(*later)
    large_bed.run_now()
    assert large_bed.verified == large_bed.blobs[-1:]


def test_interrupted_routine_pass_leaves_the_wrong_size_to_the_requested_one(bed):
    """Each report cancels the requested pass, so repeated reports would keep it from ending."""
    bed.catalog.add(blob(1))
    bed.path(blob(1)).touch()
    bed.catalog.raise_watermark(2)
    reports = []
    bed.inventory.on_incomplete(lambda: reports.append(bed.clock.monotonic()))

    def interrupt(_):
        raise asyncio.CancelledError

    async def scenario():
        bed.on_verify = interrupt
        async with bed.routine():
            assert (await bed.wait(0), await bed.wait(5), len(reports)) == (0, 0, 1)
            bed.on_verify = lambda _: None
            assert await bed.wait(60) == 1

    asyncio.run(scenario())


def test_interrupted_check_of_a_disk_is_repeated(large_bed):
    wrong = [*large_bed.blobs[:2], large_bed.blobs[-1]]
    for name in wrong:
        os.truncate(large_bed.path(name), 0)

    def repair_or_fail(blobs):
        if wrong[0] in blobs:
            raise Unavailable("no leader")
        large_bed.write(*blobs)

    large_bed.on_verify = repair_or_fail
    with pytest.raises(Unavailable):
        large_bed.run_now()
    large_bed.restart()
    large_bed.on_verify = lambda _: None
    large_bed.run_now()
    assert large_bed.verified == wrong


def test_empty_file_without_a_row_does_not_discredit_its_disk(large_bed):
    large_bed.catalog.delete(large_bed.blobs[-2])
    os.truncate(large_bed.path(large_bed.blobs[-2]), 0)
    large_bed.run_now()
    assert large_bed.disk.size_count < 50


def test_window_holds_a_bounded_number_of_files(bed):
    bed.write(*map(blob, range(200)))
    window = asyncio.run(listing.LocalListing(bed.files, 200).window(b"", b"\xff", bed.budget.step))
    ids = list(window.ids)
    assert 0 < len(ids) <= 32
    assert ids == [blob(number) for number in range(200) if blob(number) <= window.through]


def test_file_that_arrives_after_the_listing_is_not_disputed(bed):
    bed.catalog.add(*map(blob, range(20)))
    bed.on_verify = lambda _: bed.write(blob(19))
    bed.run_now()
    assert bed.verified == [*map(blob, range(19))]


def test_misplaced_and_foreign_files_do_not_count(bed):
    bed.catalog.add(blob(1), blob(2))
    bed.write(blob(2))
    bed.path(blob(2)).with_name(blob(1).hex()).touch()
    bed.path(blob(2)).with_name("00  " + blob(2).hex()[4:]).touch()
    bed.run_now()
    assert bed.verified == [blob(1)]


def test_unreadable_directory_is_not_empty_and_hides_no_other_loss(bed):
    bed.catalog.add(blob(1), blob(2))
    bed.disk.unreadable = bed.path(blob(1)).parent
    with pytest.raises(Unavailable, match=r"cannot be listed.*Input/output error"):
        bed.run_now()
    assert (bed.verified, bed.completed) == ([blob(2)], [])


def test_unrecorded_difference_fails_the_pass_at_its_end(bed):
    bed.catalog.add(*map(blob, range(20)))
    bed.unverifiable = {blob(0)}
    with pytest.raises(Unavailable, match="no result"):
        bed.run_now()
    assert (len(bed.verified), bed.completed) == (20, [])


@pytest.mark.parametrize("restarts", [False, True])
def test_interrupted_pass_resumes_and_keeps_its_start_time(bed, restarts):
    bed.catalog.add(*map(blob, range(21)))

    def lose_leader(blobs):
        bed.clock.advance(31)
        if blob(14) in blobs:
            bed.on_verify = lambda _: None
            raise Unavailable("no leader")

    async def scenario():
        async with bed.routine():
            assert await bed.wait(0) == 0
            if not restarts:
                return await bed.wait(60)
        bed.restart()
        async with bed.routine():
            return await bed.wait(0)

    bed.on_verify = lose_leader
    bed.clock.advance(300)
    began = passes.CompletedPass(bed.clock.wall_ms(), -inf if restarts else bed.clock.monotonic())
    asyncio.run(scenario())
    assert (bed.verified, bed.completed) == ([*map(blob, range(21))], [began])


def test_resumed_pass_does_not_replace_the_full_pass_after_a_start(bed):
    """A file before the saved position vanished while the node was stopped."""
    bed.catalog.add(blob(1), blob(2))
    bed.write(blob(2))
    save_position(bed.directory / "inventory", Position(node=NODES[0], began_ms=1, after=blob(1)))

    async def scenario():
        async with bed.routine():
            await bed.wait(0)
            await bed.wait(300)

    asyncio.run(scenario())
    assert bed.verified == [blob(1)]


def test_requested_passes_report_an_unreadable_directory_once(bed):
    """The report ends the member's kept comparison, but also interrupts its repair."""
    reports = []
    bed.inventory.on_incomplete(lambda: reports.append("incomplete"))
    bed.catalog.add(blob(1))

    async def scenario():
        for fault_count in (1, 2):
            bed.disk.unreadable = bed.path(blob(1)).parent
            for _ in range(2):
                with pytest.raises(Unavailable):
                    await bed.inventory.run_now(Counts())
            assert len(reports) == fault_count
            bed.disk.unreadable = None
            await bed.inventory.run_now(Counts())

    asyncio.run(scenario())


@pytest.mark.parametrize("has_unreadable_file", [False, True])
def test_failed_report_is_a_warning_but_still_ends_the_kept_comparison(
    bed, monkeypatch, has_unreadable_file
):
    """The catalog still counts the lost replica. Only a file that cannot be read is an error."""
    bed.catalog.add(*map(blob, range(10, 20)))
    if has_unreadable_file:
        bed.catalog.add(blob(2))

    async def lose_core(*_):
        raise Unavailable("the connection to the core was lost")

    puller = Puller(
        access=bed.catalog,
        members=bed.catalog.members,
        files=bed.files,
        replicas=None,
        bundles=SimpleNamespace(sources=lambda _: ()),
        link=SimpleNamespace(report_holders=lose_core),
        throttle=unthrottled,
        metrics=Metrics(),
        self_id=NODES[0],
        on_missed=lambda _: None,
        take_back=None,
    )
    verify = partial(puller.pull, download=False)
    fake_verify = bed.verify
    bed.unverifiable = {blob(2)}
    bed.verify = lambda blobs: fake_verify(blobs) if blob(2) in blobs else verify(blobs)
    bed.restart()
    reports = []
    bed.inventory.on_incomplete(lambda: reports.append("incomplete"))
    log = Mock()
    monkeypatch.setattr(passes, "log", log)

    async def scenario():
        async with bed.routine():
            return await bed.wait(0)

    bed.clock.advance(300)
    assert (asyncio.run(scenario()), reports) == (0, ["incomplete"])
    if has_unreadable_file:
        why = f"{NODES[0]} returned no result for 1 blobs"
        assert log.mock_calls == [call.error("upkeep.failed", why=why)]
    else:
        why = "a replica report did not commit"
        assert log.mock_calls == [call.warning("upkeep.paused", why=why)]


def test_requested_pass_replaces_a_routine_pass_that_waits_for_the_budget(bed):
    bed.catalog.add(blob(1))

    async def scenario():
        waiting = asyncio.Event()

        @asynccontextmanager
        async def exhausted():
            waiting.set()
            yield await asyncio.Event().wait()

        bed.budget.step = exhausted
        bed.clock.advance(300)
        async with bed.routine():
            await waiting.wait()
            bed.clock.advance(1)
            assert (await bed.inventory.run_now(Counts())).began_at == bed.clock.monotonic()
            assert await bed.wait(1) == 1

    asyncio.run(scenario())
    assert bed.verified == [blob(1)]


def test_small_store_is_walked_hourly_and_sooner_for_a_higher_watermark(bed):
    (bed.directory / "inventory").write_bytes(b'{"node": "\xff')

    async def scenario():
        async with bed.routine():
            assert [await bed.wait(seconds) for seconds in (299, 1, HOUR_S - 1, 1)] == [0, 1, 1, 2]
            bed.catalog.raise_watermark(2)
            assert [await bed.wait(seconds) for seconds in (599, 1, 600)] == [2, 3, 3]

    asyncio.run(scenario())


def test_large_store_is_walked_daily_despite_writes(bed, monkeypatch):
    monkeypatch.setattr(passes, "_SMALL_STORE_BLOBS", 1)
    monkeypatch.setattr(passes, "LARGE_STORE_BLOBS", 2)
    bed.catalog.add(*map(blob, range(5)))

    async def scenario():
        async with bed.routine():
            await bed.wait(300)
            for hour in range(4, 52, 4):
                bed.catalog.raise_watermark(hour // 4)
                assert await bed.wait(4 * HOUR_S) == 1 + hour // 24

    asyncio.run(scenario())


def test_orphans_beyond_the_queue_get_another_pass(bed, monkeypatch):
    monkeypatch.setattr(gc, "_ORPHANS_MAX", 7)
    bed.write(*map(blob, range(14)))
    bed.catalog.raise_watermark(2)

    async def scenario():
        async with bed.routine():
            for swept in (7, 14):
                await bed.wait(600)
                await bed.collector.sweep()
                assert sum(not bed.path(blob(number)).exists() for number in range(14)) == swept

    asyncio.run(scenario())


@pytest.mark.parametrize(("is_busy", "share"), [(False, 0.5), (True, 0.15)])
def test_budget_yields_to_clients_down_to_its_minimum(monkeypatch, is_busy, share):
    clock = ManualClock(monotonic=0)
    budget = DiskBudget(clock, lambda _: is_busy)

    async def sleep(seconds):
        clock.advance(seconds)

    async def work_for_ten_seconds():
        for _ in range(1000):
            async with budget.step():
                clock.advance(0.01)

    monkeypatch.setattr(asyncio, "sleep", sleep)
    asyncio.run(work_for_ten_seconds())
    assert 10 / clock.monotonic() == pytest.approx(share, rel=0.01)
