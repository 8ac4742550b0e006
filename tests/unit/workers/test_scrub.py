"""Scrub over real blob files: detection, quarantine, reporting and repair."""

import asyncio
import errno
import os
import threading
from collections.abc import AsyncGenerator, Callable, Coroutine, Sequence
from contextlib import closing
from pathlib import Path
from typing import Any, cast
from unittest.mock import patch

import pytest

from sos.base.checksum import crc64nvme
from sos.base.errors import Corruption, FatalStop, Unavailable
from sos.base.limits import KIB, MIB
from sos.base.timing.clock import SystemClock
from sos.blob.rate_limit import DiskBudget, TokenBucket
from sos.blob.store.disk_threads import DiskThreads
from sos.blob.store.files import BlobFiles, prepare_directories
from sos.blob.store.layout import blob_path
from sos.blob.store.verify import Expected, ReplicaChecker, ReplicaState, check_replica, groups
from sos.catalog.schema.model import BlobId, BlobRecord, NodeId
from sos.catalog.schema.replicas.placement import SetNodeOut
from sos.catalog.store.catalog_store import CatalogStore
from sos.catalog.store.reading.views import View
from sos.cli.operations.scrub import describe_progress as progress_of
from sos.host.storage.disk import SystemDisk, SystemFile
from sos.s3.protocol.version_ids import version_id
from sos.service.catalog_access.client import CatalogClient
from sos.workers.resync.protocol import Outcomes, Pulled
from sos.workers.scrub.lost_blobs import LostBlobs
from sos.workers.scrub.repair import ScrubRepairer
from sos.workers.scrub.state import Position, SavedScrubState, ScrubStateFile
from sos.workers.scrub.worker import Scrub, pause_between_passes_s
from tests.support.clock import ManualClock
from tests.support.faults.calls import failing
from tests.support.samples.catalog import (
    NODES,
    Log,
    create_bucket,
    formation,
    inline_body,
    put,
    run,
)
from tests.support.samples.worker_catalog import MODES, worker_catalog

N1, N2, N3, REMOVED = NODES


def blob(number: int) -> BlobId:
    return BlobId(number.to_bytes(16, "big"))


def body(number: int, size: int) -> bytes:
    return bytes([number]) * size


def _die(error: FatalStop) -> None:
    raise AssertionError(error)


async def _pull_nothing(blobs: Sequence[BlobId]) -> AsyncGenerator[Outcomes]:
    """A pull that finds no replica anywhere."""
    yield Outcomes([Pulled(name, is_here=False) for name in blobs])


class Bed:
    """One node's scrub. ``repair`` stands in for the report and the resync."""

    def __init__(self, directory: Path, catalog) -> None:
        self.directory = directory
        prepare_directories(str(directory))
        self.files = BlobFiles(str(directory), on_fatal=_die)
        self.threads = DiskThreads(count=2, name="scrub", on_fatal=_die)
        self.catalog = catalog
        self.bodies: dict[BlobId, bytes] = {}
        self.lost: list[BlobId] = []
        self.on_lost: Callable[[BlobId], object] = self.drop_holder
        self.reports: list[dict[str, Any]] = []
        self.scrub = self.make()

    def make(self, **more: Any) -> Scrub:
        return Scrub(
            access=cast(CatalogClient, self.catalog),
            members=self.catalog.members,
            files=self.files,
            checker=ReplicaChecker(str(self.directory), self.threads),
            on_lost=self._lost,
            scan_catalog=lambda: asyncio.sleep(0),
            self_id=N1,
            version_id=version_id,
            memory=ScrubStateFile(self.directory / "scrub", N1),
            **{
                "pull": _pull_nothing,
                "clock": SystemClock(),
                "bytes_s": 1 << 40,
                "budget": DiskBudget(SystemClock(), self.files.is_behind),
                "start_s": 0.0,
                "repair_s_max": 0.0,
                **more,
            },
        )

    def _lost(self, name: BlobId) -> None:
        self.lost.append(name)
        self.on_lost(name)

    def path(self, number: int) -> Path:
        return Path(blob_path(str(self.directory), blob(number)))

    async def store(self, number: int, size: int, holders: tuple[NodeId, ...] = (N1, N2)) -> None:
        data = body(number, size)
        async with self.files.create(blob(number)) as sink:
            await sink.write(data)
            await sink.commit()
        self.bodies[blob(number)] = data
        crc64 = crc64nvme(data).to_bytes(8, "big")
        self.catalog.add(blob(number), holders=holders, size_bytes=size, crc64=crc64)

    def drop_holder(self, name: BlobId) -> None:
        self.catalog.set_holders(name, holders=set(self.catalog.record(name).holders) - {N1})

    def repair(self, name: BlobId) -> None:
        """Apply the effects of the loss report and the following resync."""
        self.drop_holder(name)
        asyncio.get_running_loop().create_task(
            self.store(int.from_bytes(name), len(self.bodies[name]))
        )

    def run(self, work: Coroutine[Any, Any, Any]) -> Any:
        return asyncio.run(work)

    def close(self) -> None:
        self.files.close()
        self.threads.close()


@pytest.fixture(params=MODES)
def bed(request, tmp_path: Path) -> Any:
    with (
        worker_catalog(tmp_path, MODES[request.param]) as catalog,
        closing(Bed(tmp_path, catalog)) as made,
    ):
        yield made


def _flip(path: Path, offset: int) -> None:
    data = bytearray(path.read_bytes())
    data[offset] ^= 1
    path.write_bytes(data)


def test_every_kind_of_corruption_is_quarantined_and_repaired(bed: Bed) -> None:
    """Scrub finds a flipped bit and truncated, missing and swapped files, and keeps valid ones."""

    async def work() -> dict[str, Any]:
        for number in range(1, 9):
            await bed.store(number, 9 * MIB if number == 2 else 20 * KIB)
        _flip(bed.path(1), 100)
        os.truncate(bed.path(2), 5 * MIB)
        bed.path(3).unlink()
        third, fourth = bed.path(4).read_bytes(), bed.path(5).read_bytes()
        bed.path(4).write_bytes(fourth)
        bed.path(5).write_bytes(third)
        async with bed.files.create(
            blob(6)
        ) as sink:  # The file is valid in itself but does not match the catalog.
            await sink.write(b"other bytes".ljust(20 * KIB))
            await sink.commit()
        bed.on_lost = bed.repair
        return await bed.make(repair_s_max=10.0).run_now(bed.reports.append)

    values = bed.run(work())

    assert sorted(bed.lost) == [blob(n) for n in (1, 2, 3, 4, 5, 6)]
    assert (values["found"], values["repaired"], values["unrepaired"]) == (6, 6, 0)
    assert values["damaged_blobs"] == 0
    assert values["last_pass_ms"] is not None
    assert len(list((bed.directory / "quarantine").iterdir())) == 5
    for row in bed.catalog.peek(View.blobs):
        expected = Expected(blob_id=row.blob, size_bytes=row.size_bytes, crc64=row.crc64)
        checked = check_replica(SystemDisk(), str(bed.directory), expected)
        assert checked.state is ReplicaState.SOUND


@pytest.mark.parametrize("is_gone", [False, True], ids=["corrupt", "gone"])
def test_corrupt_replacement_is_repaired_again(bed: Bed, is_gone: bool) -> None:
    """Otherwise the replica would stay listed, and later passes would treat it as already
    reported.
    """

    repairs: list[asyncio.Task[None]] = []

    async def repair_badly() -> None:
        bed.drop_holder(blob(1))
        await bed.store(1, 20 * KIB)
        if is_gone:
            bed.path(1).unlink()
        else:
            _flip(bed.path(1), 100)
        bed.on_lost = bed.repair

    async def work() -> dict[str, Any]:
        await bed.store(1, 20 * KIB)
        _flip(bed.path(1), 100)
        bed.on_lost = lambda _: repairs.append(asyncio.create_task(repair_badly()))
        return await bed.make(repair_s_max=5.0).run_now(bed.reports.append)

    values = bed.run(work())

    assert (values["repaired"], values["unrepaired"]) == (1, 0)


@pytest.mark.parametrize("is_out", [False, True])
def test_replacement_on_another_member_is_a_repair_if_it_counts(bed: Bed, is_out: bool) -> None:
    bed.run(bed.store(1, 20 * KIB))
    _flip(bed.path(1), 100)
    bed.catalog.do(SetNodeOut(name="n3", is_out=is_out))
    bed.on_lost = lambda name: bed.catalog.set_holders(name, holders=(N2, N3))

    values = bed.run(bed.scrub.run_now(bed.reports.append))

    assert values["repaired"] == (bed.catalog.replicas == 2 and not is_out)


def test_a_pass_ends_however_fast_clients_write(bed: Bed, monkeypatch: pytest.MonkeyPatch) -> None:
    """Otherwise it would follow new blobs forever, and never reach the records or old blobs."""
    monkeypatch.setattr("sos.workers.scrub.scan.PAGE_ROWS", 4)
    blobs = View.blobs

    def growing(view: View, after: bytes, limit: int) -> list[BlobRecord]:
        first = 1 + view.counters().blob_count
        assert first < 10 * limit, "it does not end"
        bed.catalog.add(*map(blob, range(first, first + limit)), holders=(N2,))
        return bed.catalog.peek(lambda newer: blobs(newer, after, limit))

    async def work() -> dict[str, Any]:
        await bed.store(1, 20 * KIB)
        monkeypatch.setattr(View, "blobs", growing)
        return await bed.scrub.run_now(bed.reports.append)

    assert bed.run(work())["last_blobs"] == 1


def test_a_pass_ends_however_fast_clients_write_small_objects(
    bed: Bed, tmp_path_factory: pytest.TempPathFactory, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The rows of inline objects also keep appearing ahead of the scan."""
    for module in ("scrub.scan", "scrub.repair"):
        monkeypatch.setattr(f"sos.workers.{module}.PAGE_ROWS", 4)
    log, numbers, ends = Log(), iter(range(1, 2000)), list[Any]()
    with closing(CatalogStore.create(tmp_path_factory.mktemp("catalog"), formation())) as store:
        run(store, log, create_bucket())

        def peek(query: Callable[[Any], Any]) -> Any:
            if len(ends) < 2:  # Rows are added ahead of the scan, and then at the scan's speed.
                run(
                    store,
                    log,
                    *(put(f"first-{n}", inline_body(next(numbers), b"x")) for n in range(9)),
                )
            run(store, log, *(put(f"key-{n}", inline_body(next(numbers), b"x")) for n in range(5)))
            with store.view() as view:
                ends.append(query(view))
            return ends[-1]

        monkeypatch.setattr(bed.catalog, "peek", peek)
        assert bed.run(bed.scrub.run_now(bed.reports.append))["last_pass_ms"]


def test_progress_does_not_reset_while_waiting_for_repairs(bed: Bed) -> None:
    """The progress of ``sos scrub --now`` must not fall back to 0% during repairs."""

    async def work() -> dict[str, Any]:
        await bed.store(1, 20 * KIB)
        _flip(bed.path(1), 100)
        scrub = bed.make(repair_s_max=60.0)
        running = asyncio.create_task(scrub.run_now(bed.reports.append))
        async with asyncio.timeout(20):
            while (values := scrub.values())["last_pass_ms"] is None:  # noqa: ASYNC110 - there is no event to wait on
                await asyncio.sleep(0.005)
        bed.repair(blob(1))
        await running
        return values

    assert progress_of({"name": "n1", "age_s": 0, **bed.run(work())}) == "n1 waits for repairs: 1"


def test_pass_finds_lost_blobs_before_they_are_listed_as_missing(bed: Bed) -> None:
    """P7: after ``sos recover`` on a new member, ``sos scrub --now`` must report lost objects."""
    gone = (REMOVED,)

    async def pull(blobs: Sequence[BlobId]) -> AsyncGenerator[Outcomes]:
        if blob(2) in blobs:
            await bed.store(2, KIB)  # The file is present but was never reported.
        yield Outcomes([Pulled(name, is_here=name == blob(2)) for name in blobs])

    async def test() -> dict[str, Any]:
        for number, holders in enumerate((gone, gone, (N2,)), 1):
            await bed.store(number, KIB, holders)
        bed.path(1).unlink()
        return await bed.make(pull=pull, repair_s_max=1.0).run_now(bed.reports.append)

    assert bed.run(test())["damaged_objects"] == ["bucket/object-1"]


def test_pass_covers_all_acknowledged_writes(bed: Bed) -> None:
    """P7: before the first election after ``sos recover``, the local catalog may be stale."""

    async def test() -> dict[str, Any]:
        bed.catalog.unapplied.append(lambda: bed.catalog.add(blob(1), holders=(REMOVED,)))
        return await bed.scrub.run_now(bed.reports.append)

    assert bed.run(test())["damaged_objects"] == ["bucket/object-1"]


@pytest.mark.parametrize("is_reported", [True, False], ids=["reported", "put away"])
def test_pass_lists_a_blob_that_a_read_just_found_lost(bed: Bed, is_reported: bool) -> None:
    """P7: the pass must report a lost blob even if a read quarantined its last replica first."""

    def on_lost(name: BlobId) -> None:
        bed.drop_holder(name)
        bed.path(2).unlink(missing_ok=True)
        if is_reported:
            bed.drop_holder(blob(2))

    async def test() -> dict[str, Any]:
        for number in (1, 2):
            await bed.store(number, KIB, (N1,))
            _flip(bed.path(number), 100)
        bed.on_lost = on_lost
        return await bed.scrub.run_now(bed.reports.append)

    assert bed.run(test())["damaged_blobs"] == 2


def test_lost_replicas_stay_in_the_total(bed: Bed) -> None:
    """A lost replica leaves the catalog's total, which would push the progress above 100%."""
    reported: list[str] = []

    def lost(name: BlobId) -> None:
        bed.drop_holder(name)
        reported.append(progress_of({"name": "n1", "age_s": 0, **bed.scrub.values()}).split()[1])

    async def work() -> None:
        for number in range(1, 5):
            await bed.store(number, 20 * KIB)
            bed.path(number).unlink()
        await bed.scrub.run_now(bed.reports.append)

    bed.on_lost = lost
    bed.run(work())

    assert reported == ["25", "50", "75", "100"]


@pytest.mark.parametrize("size", [20 * KIB, 9 * MIB])
def test_unreadable_replica_is_not_lost(
    bed: Bed, monkeypatch: pytest.MonkeyPatch, size: int
) -> None:
    """P7: files that a restore left with another owner stay listed, and the pass continues."""
    real = os.open

    def refusing(path: str, flags: int, mode: int = 0o777) -> int:
        if str(path) == str(bed.path(1)):
            raise PermissionError(errno.EACCES, "Permission denied")
        return real(path, flags, mode)

    async def work() -> dict[str, Any]:
        for number in (1, 2):
            await bed.store(number, size)
        _flip(bed.path(2), 100)
        monkeypatch.setattr(os, "open", refusing)
        bed.on_lost = bed.repair
        return await bed.make(repair_s_max=10.0).run_now(bed.reports.append)

    values = bed.run(work())

    assert (values["found"], bed.lost) == (1, [blob(2)])
    assert bed.path(1).exists()


def test_blob_without_a_valid_replica_is_listed_until_deleted(bed: Bed) -> None:
    """The blob counts as damaged at once, and leaves the list when it is no longer referenced."""

    async def work() -> None:
        await bed.store(1, 20 * KIB, holders=(N1,))
        _flip(bed.path(1), 5)
        values = await bed.scrub.run_now(bed.reports.append)
        assert (values["found"], values["unrepaired"], values["damaged_blobs"]) == (1, 1, 1)
        assert values["damaged"] == [blob(1).hex()]
        assert values["damaged_objects"] == ["bucket/object-1"]

    bed.run(work())


def test_pass_allows_other_members_time_to_rebuild_a_blob(bed: Bed) -> None:
    """P7: another member may have the space to rebuild the blob, so it is not yet called
    damaged.
    """
    scrub = bed.make(repair_s_max=10.0, start_s=60.0)
    watching: list[asyncio.Task[Any]] = []

    def lose(name: BlobId) -> None:
        loop = asyncio.get_running_loop()
        bed.drop_holder(name)
        # The paced job lists the blob at once.
        watching.append(loop.create_task(scrub.run_rate_limited(bed.reports.append)))
        loop.call_later(0.2, bed.repair, name)

    async def work() -> dict[str, Any]:
        await bed.store(1, 20 * KIB, holders=(N1,))
        _flip(bed.path(1), 5)
        bed.on_lost = lose
        return await scrub.run_now(bed.reports.append)

    values = bed.run(work())

    assert (values["repaired"], values["damaged_blobs"]) == (1, 0)


@pytest.mark.parametrize("holders", [(N1, N2), (N1,)], ids=["a good copy elsewhere", "none"])
def test_pass_waits_while_repairs_make_progress(
    bed: Bed, holders: tuple[NodeId, ...], monkeypatch: pytest.MonkeyPatch
) -> None:
    """Repairing thousands of blobs can outlast the timeout. The wait ends when progress stops."""
    monkeypatch.setattr("sos.workers.scrub.repair.REPAIR_POLL_S", 0.0)
    clock, refresh = ManualClock(), ScrubRepairer.refresh
    scrub = bed.make(clock=clock, repair_s_max=90.0)
    sound: list[tuple[int, bytes]] = []

    async def look(repairer: ScrubRepairer) -> None:
        """Between two checks, time passes and one blob is repaired. The first stays bad."""
        if scrub.values()["reads"] == "nothing":
            clock.advance(40.0 if N2 in holders else 2.0)
            if len(sound) > 1:
                number, data = sound.pop()
                bed.path(number).write_bytes(data)
                bed.catalog.set_holders(blob(number), holders=holders)
        await refresh(repairer)

    async def work() -> dict[str, Any]:
        for number in range(1, 9):
            await bed.store(number, KIB, holders)
            sound.append((number, bed.path(number).read_bytes()))
            _flip(bed.path(number), 100)
        monkeypatch.setattr(ScrubRepairer, "refresh", look)
        return await asyncio.wait_for(scrub.run_now(bed.reports.append), 20)

    values = bed.run(work())

    assert (values["repaired"], values["unrepaired"]) == (7, 1)


def test_deleting_a_damaged_object_does_not_log_the_others_again(
    bed: Bed, capfd: pytest.CaptureFixture[str]
) -> None:
    """Otherwise deleting thousands of objects would log all remaining ones every five seconds."""

    async def work() -> None:
        damaged = LostBlobs(cast(CatalogClient, bed.catalog), bed.catalog.members, version_id)
        for number in (1, 2):
            await bed.store(number, 20 * KIB, holders=())
            damaged.note(blob(number), bed.catalog.record(blob(number)))
        await damaged.find_names()
        damaged.note(blob(1), None)
        await damaged.find_names()
        assert damaged.shown[1] == ["bucket/object-2"]

    bed.run(work())

    assert "".join(capfd.readouterr()).count("scrub.object.damaged") == 2


def test_restarted_gateway_finds_lost_blobs(bed: Bed) -> None:
    """The catalog shows a lost blob, without a full pass or saved state."""

    async def work() -> None:
        await bed.store(1, 20 * KIB, holders=())
        bed.catalog.add(*map(blob, range(2, 1200)), holders=())
        reported = asyncio.Event()

        def report(values: dict[str, Any]) -> None:
            bed.reports.append(values)
            reported.set()

        task = asyncio.create_task(bed.make(start_s=1000.0).run_rate_limited(report))
        await reported.wait()
        task.cancel()
        await asyncio.gather(task, return_exceptions=True)

    bed.run(work())
    assert bed.reports[0]["damaged"][0] == blob(1).hex()
    assert bed.reports[0]["damaged_blobs"] == 1199


@pytest.mark.parametrize("has_majority", [True, False])
def test_node_that_replays_the_log_reports_no_lost_blob(bed, monkeypatch, has_majority):
    """A stale catalog lists holders that have since been replaced."""
    bed.catalog.add(blob(1), holders=())
    read = bed.catalog.read

    async def catch_up(query):
        if not has_majority:
            raise Unavailable("no majority")
        bed.catalog.set_holders(blob(1), holders={N2})
        return await read(query)

    async def first_report():
        reports = asyncio.Queue()
        task = asyncio.create_task(bed.make(start_s=1000.0).run_rate_limited(reports.put_nowait))
        try:
            return await reports.get()
        finally:
            task.cancel()

    monkeypatch.setattr(bed.catalog, "read", catch_up)
    assert bed.run(first_report())["damaged_blobs"] == 0


def test_watch_loop_survives_an_error(bed: Bed, monkeypatch: pytest.MonkeyPatch) -> None:
    """Otherwise the status and ``sos doctor`` would silently keep a stale count of damaged
    blobs.
    """
    monkeypatch.setattr("sos.workers.scrub.worker.WATCH_INTERVAL_S", 0.0)
    errors = [OSError(errno.ESTALE, "Stale file handle")]

    async def work() -> None:
        reported = asyncio.Event()

        def report(_: dict[str, Any]) -> None:
            if errors:
                raise errors.pop()
            reported.set()

        task = asyncio.create_task(bed.make(start_s=1000.0).run_rate_limited(report))
        await asyncio.wait_for(reported.wait(), 5.0)
        task.cancel()
        await asyncio.gather(task, return_exceptions=True)

    bed.run(work())


def test_unlisted_replica_is_not_reported_lost(bed: Bed, monkeypatch: pytest.MonkeyPatch) -> None:
    """Neither an unlisted replica nor one deleted during the scan is reported as lost."""

    async def work() -> None:
        await bed.store(1, 20 * KIB, holders=(N2,))
        bed.path(1).unlink()
        await bed.store(2, 20 * KIB)
        bed.path(2).unlink()
        await bed.store(3, 20 * KIB, holders=(N2,))  # The pass ends at this blob.
        page = bed.catalog.peek(View.blobs)[:2]
        bed.catalog.delete(blob(2))
        monkeypatch.setattr(View, "blobs", lambda *_: page)
        values = await bed.scrub.run_now(bed.reports.append)
        assert (values["last_blobs"], values["found"]) == (1, 0)

    bed.run(work())
    assert bed.lost == []


def test_paced_pass_resumes_and_then_waits_for_its_period(bed: Bed) -> None:
    """A restart rereads nothing, and after a complete pass the next one waits a day."""

    async def work() -> None:
        for number in range(1, 5):
            await bed.store(number, 20 * KIB)
        memory = ScrubStateFile(bed.directory / "scrub", N1)
        memory.save(Position(after=blob(2), blobs_done=2, bytes_done=40 * KIB), None)
        _flip(bed.path(1), 5)  # This blob is behind the position, so the next pass finds it.
        _flip(bed.path(3), 5)
        task = asyncio.create_task(bed.make().run_rate_limited(bed.reports.append))
        while memory.load()[1] is None:  # noqa: ASYNC110 - the file is what is waited for
            await asyncio.sleep(0)
        position, last_pass_ms, *_ = memory.load()
        assert (position, last_pass_ms is None) == (Position(), False)
        task.cancel()
        await asyncio.gather(task, return_exceptions=True)

    bed.run(work())
    assert bed.lost == [blob(3)]


def test_pass_continues_if_quarantine_has_no_space(
    bed: Bed, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Otherwise every pass would end silently at that replica and never read the rest."""
    for number in (1, 2):
        bed.run(bed.store(number, 20 * KIB))
    _flip(bed.path(1), 5)
    monkeypatch.setattr(os, "rename", failing(errno.ENOSPC))

    values = bed.run(bed.scrub.run_now(bed.reports.append))

    assert (values["last_blobs"], values["last_unreadable"]) == (2, 1)


def test_unreadable_count_survives_a_restart(bed: Bed) -> None:
    """The next pass is a day away, and the restart must not seem to have fixed the problem."""
    bed.run(bed.store(1, 20 * KIB))
    bed.path(1).unlink()
    bed.path(1).symlink_to(bed.path(1))
    bed.run(bed.scrub.run_now(bed.reports.append))

    assert bed.make().values()["last_unreadable"] == 1


def test_every_record_of_the_catalog_is_read_too(bed: Bed, monkeypatch: pytest.MonkeyPatch) -> None:
    """The pass detects a corrupt inline body that no client reads, and does not report success."""
    monkeypatch.setattr("sos.workers.scrub.scan.PAGE_ROWS", 2)
    data = b"a body that no client reads"
    bed.catalog.do(put("small", inline_body(1, data)))
    bed.run(bed.scrub.run_now(bed.reports.append))
    with Path(bed.catalog.store.file).open("r+b") as file:
        file.seek(file.read(16 * MIB).index(data))
        file.write(b"A")

    with pytest.raises(Corruption):
        bed.run(bed.make().run_now(bed.reports.append))


def test_small_records_count_for_more_than_their_size(
    bed: Bed, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Otherwise a pass over empty objects would take much of the gateway's CPU time."""
    bed.catalog.do(*(put(f"empty-{number}") for number in range(1000)))
    taken = []
    monkeypatch.setattr(TokenBucket, "reserve", lambda _, size_bytes: taken.append(size_bytes) or 0)

    async def work() -> None:
        task = asyncio.create_task(bed.make().run_rate_limited(bed.reports.append))
        while len(taken) < 3:  # noqa: ASYNC110 - the pass has no event to wait for
            await asyncio.sleep(0)
        task.cancel()
        await asyncio.gather(task, return_exceptions=True)

    bed.run(work())
    assert taken[:2] == [500 * KIB, 500 * KIB]


@pytest.mark.parametrize("text", ["", "{", "[]", '{"after": "zz"}', '{"after": ""}'])
def test_torn_state_file_gives_a_fresh_start(tmp_path: Path, text: str) -> None:
    """The file is never synced. Whatever a crash leaves in it costs at most one pass."""
    path = tmp_path / "scrub"
    path.write_text(text)
    assert ScrubStateFile(path, N1).load() == SavedScrubState(Position(), None)


def test_another_incarnation_begins_anew(tmp_path: Path) -> None:
    """A new incarnation follows damage on this node, so earlier results do not count."""
    path = tmp_path / "scrub"
    ScrubStateFile(path, N1).save(Position(after=blob(1)), 5)
    assert ScrubStateFile(path, N1).load() == SavedScrubState(Position(after=blob(1)), 5)
    assert ScrubStateFile(path, N2).load() == SavedScrubState(Position(), None)


def test_small_replicas_share_a_job_and_large_ones_do_not() -> None:
    """Every replica is in exactly one group, and no group is much larger than a slice."""
    sizes = [20 * KIB] * 100 + [9 * MIB, 1, 9 * MIB] + [MIB] * 5
    expected = [
        Expected(blob_id=blob(n), size_bytes=size, crc64=b"") for n, size in enumerate(sizes)
    ]
    cut = list(groups(expected))
    assert [one for group in cut for one in group] == expected
    assert max(map(len, cut)) <= 64
    assert all(len(group) == 1 for group in cut if 9 * MIB in [one.size_bytes for one in group])


class FailingDisk(SystemDisk):
    """A disk whose files fail to open or to read."""

    def __init__(self, *, on_open: int = 0, on_read: int = 0) -> None:
        self._on_open, self._on_read = on_open, on_read

    def open(self, path: str, *, writable: bool = False) -> SystemFile:
        if self._on_open:
            raise OSError(self._on_open, os.strerror(self._on_open), path)
        return super().open(path, writable=writable)

    def _file(self, fd: int, path: str) -> SystemFile:
        return FailingFile(fd, path, self._on_read)


class FailingFile(SystemFile):
    __slots__ = ("_error",)

    def __init__(self, fd: int, path: str, error: int) -> None:
        super().__init__(fd, path)
        self._error = error

    def pread(self, count: int, offset: int) -> bytes:
        raise OSError(self._error, os.strerror(self._error))


def test_a_sector_that_cannot_be_read_is_damage(bed: Bed) -> None:
    """EIO while reading a blob counts as corruption."""
    bed.run(bed.store(1, 20 * KIB))
    expected = Expected(blob_id=blob(1), size_bytes=20 * KIB, crc64=bytes(8))

    checked = check_replica(FailingDisk(on_read=errno.EIO), str(bed.directory), expected)

    assert checked.state is ReplicaState.DAMAGED
    assert "Input/output error" in checked.why


def test_descriptor_shortage_is_not_corruption(bed: Bed) -> None:
    """A valid replica is not quarantined because the process has too many open files."""
    bed.run(bed.store(1, 20 * KIB))
    expected = Expected(blob_id=blob(1), size_bytes=20 * KIB, crc64=bytes(8))

    with pytest.raises(Unavailable):
        check_replica(FailingDisk(on_open=errno.EMFILE), str(bed.directory), expected)


def test_manual_pass_raises_the_original_error(bed: Bed, monkeypatch: pytest.MonkeyPatch) -> None:
    """The error must not be wrapped in an ExceptionGroup."""
    bed.run(bed.store(1, 20 * KIB))

    monkeypatch.setattr(os, "pread", failing(errno.ENOMEM))
    with pytest.raises(Unavailable, match="out of memory"):
        bed.run(bed.scrub.run_now(bed.reports.append))


@pytest.mark.parametrize(
    ("blob_count", "size_bytes", "last_pass_days", "pause_days"),
    [
        (1000, 10**9, 0, 1),
        (10**6, 10**9, 0, 30),
        (1000, 75 * 10**11, 0, 20),  # The rate limit alone makes the pass take eight days.
        (10**7, 75 * 10**11, 16, 10),
        (10**7, 75 * 10**11, 40, 0),
    ],
)
def test_large_store_finishes_a_pass_once_a_month(
    blob_count, size_bytes, last_pass_days, pause_days
):
    pause_s = pause_between_passes_s(
        blob_count=blob_count,
        size_bytes=size_bytes,
        bytes_s=10 * 1024 * KIB,
        last_pass_s=last_pass_days * 86_400,
    )
    assert round(pause_s / 86_400) == pause_days


def test_duration_of_a_paced_pass_counts_across_restarts(bed: Bed) -> None:
    memory = ScrubStateFile(bed.directory / "scrub", N1)
    memory.save(Position(after=blob(1), began_ms=SystemClock().wall_ms() - 86_400_000), None)

    async def finish_pass() -> int:
        task = asyncio.create_task(bed.make().run_rate_limited(bed.reports.append))
        while (saved := memory.load()).last_pass_ms is None:  # noqa: ASYNC110 - waits for a file
            await asyncio.sleep(0.01)
        task.cancel()
        return saved.paced_s

    assert asyncio.run(finish_pass()) // 3600 == 24


class Watch:
    """Runs the background job on 40 lost blobs, of which a check may find 4 unchanged."""

    def __init__(self, bed, monkeypatch):
        monkeypatch.setattr("sos.workers.scrub.worker.WATCH_INTERVAL_S", 0.0)
        monkeypatch.setattr("sos.workers.scrub.worker._FEW_LOST_BLOBS", 4)
        monkeypatch.setattr("sos.workers.scrub.repair.PAGE_ROWS", 2)
        bed.catalog.add(*map(blob, range(1, 41)), holders=())
        self.clock = ManualClock()
        self._scrub = bed.make(start_s=1000.0, clock=self.clock)

    def run(self, checks, after_check=lambda: None):
        """Return the last count of damaged blobs."""
        counts = []

        async def work():
            ended = asyncio.Event()

            def report(figures):
                counts.append(figures["damaged_blobs"])
                after_check()
                if len(counts) == checks:
                    ended.set()
                    raise asyncio.CancelledError

            task = asyncio.create_task(self._scrub.run_rate_limited(report))
            await asyncio.wait_for(ended.wait(), 60)
            task.cancel()

        asyncio.run(work())
        return counts[-1]


def test_many_lost_blobs_are_checked_in_turns(bed: Bed, monkeypatch) -> None:
    """All blobs are lost when `sos restore --missing` begins, which needs the gateway's time."""
    watch = Watch(bed, monkeypatch)
    assert watch.run(1) == 40

    with patch.object(View, "blob_file", autospec=True, side_effect=View.blob_file) as lookup:
        assert watch.run(1) == 40
    assert lookup.call_count < 20

    bed.catalog.set_holders(blob(30), holders=(N1,))
    assert watch.run(10) == 39
    for number in range(1, 41):
        bed.catalog.set_holders(blob(number), holders=(N1,))
    assert watch.run(1) == 0


def test_names_of_many_lost_blobs_take_a_small_share_of_the_time(bed: Bed, monkeypatch) -> None:
    watch = Watch(bed, monkeypatch)

    with patch.object(LostBlobs, "find_names", side_effect=lambda: watch.clock.advance(60)) as scan:
        watch.run(30, lambda: watch.clock.advance(60))

    assert scan.call_count == 2


def test_check_that_is_cancelled_during_a_read_closes_its_file(bed: Bed) -> None:
    is_reading, may_continue, closed = threading.Event(), threading.Event(), []
    read, close = SystemFile.pread, SystemFile.close

    def slow_read(file, count, offset):
        is_reading.set()
        may_continue.wait()
        return read(file, count, offset)

    async def cancel_check() -> None:
        await bed.store(1, 3 * MIB)
        record = bed.catalog.record(blob(1))
        expected = Expected(blob_id=blob(1), size_bytes=record.size_bytes, crc64=record.crc64)
        slices = ReplicaChecker(str(bed.directory), bed.threads).slices(expected)
        with (
            patch.object(SystemFile, "pread", slow_read),
            patch.object(SystemFile, "close", lambda file: closed.append(close(file))),
        ):
            check = asyncio.ensure_future(anext(slices))
            await asyncio.to_thread(is_reading.wait)
            check.cancel()
            await asyncio.wait([check], timeout=0.1)
            may_continue.set()
            await asyncio.wait([check])
            assert check.cancelled()
            assert closed

    bed.run(cancel_check())
