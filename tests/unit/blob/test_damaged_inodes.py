"""A file that no call can reach is one damaged replica, and its disk stays in service."""

import asyncio
import errno
import os
from contextlib import closing
from copy import replace

import pytest

from sos.base.checksum import crc64nvme
from sos.base.errors import EXIT_DISK, FatalStop
from sos.base.limits import MIB
from sos.base.timing.clock import SystemIds
from sos.blob.disks.attached import AttachedDisks
from sos.blob.disks.checker import AllDisksChecker
from sos.blob.disks.record import DiskRecord, write_record
from sos.blob.rate_limit import unthrottled
from sos.blob.store.batch import SmallBlob
from sos.blob.store.disk_threads import DiskThreads
from sos.blob.store.files import prepare_directories
from sos.blob.store.format import file_bytes
from sos.blob.store.layout import BEGUN, QUARANTINE, TEMPORARY
from sos.blob.store.verify import Expected, ReplicaChecker, ReplicaState
from sos.cluster.disks.enrolment import enrol, with_disk
from sos.host.storage.disk_usage import DiskState
from sos.workers.disk_moves import DiskMover, MoveBlobs
from tests.support.blob_directory import Bed, blob
from tests.support.faults.calls import damage_inodes, failing

DATA = b"content"
DAMAGED, INTACT = blob(1), blob(2)


@pytest.fixture
def bed(tmp_path, monkeypatch):
    bed = Bed(tmp_path)
    for blob_id in (DAMAGED, INTACT):
        bed.run(bed.put(blob_id, DATA))
    damage_inodes(monkeypatch, bed.file(DAMAGED))
    return bed


def expected(blob_id):
    return Expected(blob_id=blob_id, size_bytes=len(DATA), crc64=crc64nvme(DATA).to_bytes(8))


def checker_of(bed):
    threads = DiskThreads(count=1, name="test", on_fatal=bed.fatal.append)
    return AllDisksChecker(ReplicaChecker(str(bed.path), threads), bed.files)


async def listed(files):
    by_disk = await files.list_ids(["00"], b"", b"\xff")
    return [blob_id for ((_, ids),) in by_disk.values() for blob_id in ids.above(None)]


@pytest.mark.parametrize("action", ["quarantine", "drop"])
def test_damaged_file_stops_counting_and_does_not_stop_the_node(bed, action):
    bed.run(getattr(bed.files, action)(DAMAGED))

    assert bed.fatal == []
    assert bed.run(bed.files.inventory(None, 10)) == bed.run(listed(bed.files)) == [INTACT]
    assert bed.run(bed.get(INTACT)) == DATA


@pytest.mark.parametrize("action", ["quarantine", "drop", "exists", "open"])
@pytest.mark.parametrize("call", ["pwrite", "fsync"])
def test_damaged_file_on_a_disk_that_takes_no_write_stops_the_node(bed, monkeypatch, action, call):
    monkeypatch.setattr(os, call, failing(errno.EIO))

    with pytest.raises(FatalStop):
        bed.run(getattr(bed.files, action)(DAMAGED))

    assert [stop.exit_code for stop in bed.fatal] == [EXIT_DISK]


@pytest.mark.parametrize("is_batch", [False, True])
@pytest.mark.parametrize("later", ["still damaged", "removed by fsck", "readable again"])
def test_replacement_is_stored_beside_a_damaged_file(bed, monkeypatch, is_batch, later):
    small = SmallBlob(blob_id=DAMAGED, data=DATA, crc=crc64nvme(DATA))
    bed.run(bed.files.store_small([small]) if is_batch else bed.put(DAMAGED, DATA))
    if later != "still damaged":
        monkeypatch.undo()
    if later == "removed by fsck":
        bed.file(DAMAGED).unlink()
    bed = Bed(bed.path)
    files = bed.files

    assert bed.run(bed.get(DAMAGED)) == DATA
    assert bed.run(files.exists(DAMAGED))
    assert bed.run(files.wrong_sized_on("", {DAMAGED: file_bytes(len(DATA))})) == []
    assert bed.run(files.inventory(None, 10)) == bed.run(listed(files)) == [DAMAGED, INTACT]
    assert bed.run(checker_of(bed).check([expected(DAMAGED)]))[0].state is ReplicaState.SOUND
    assert bed.run(files.drop(DAMAGED))
    assert bed.run(files.inventory(None, 10)) == [INTACT]
    assert bed.fatal == []


def test_replacement_is_pinned_and_quarantined_like_any_replica(bed):
    bed.run(bed.put(DAMAGED, DATA))

    assert bed.run(bed.files.pin([DAMAGED])) == [DAMAGED]
    assert bed.run(bed.files.quarantine(DAMAGED, size_bytes=1))
    assert not bed.run(bed.files.exists(DAMAGED))


def test_file_counts_again_once_it_is_readable(bed, monkeypatch):
    bed.run(bed.files.quarantine(DAMAGED))
    monkeypatch.undo()

    assert bed.run(listed(bed.files)) == [DAMAGED, INTACT]
    assert bed.run(bed.get(DAMAGED)) == DATA


def test_damaged_leftovers_hinder_no_cleanup(bed, monkeypatch):
    dead = bed.path / TEMPORARY / "0123456789abcdef"
    dead.mkdir()
    name = INTACT.hex()
    paths = [dead / "a", bed.path / BEGUN / name, bed.path / QUARANTINE / f"00000001.{name}"]
    for path in (*paths, dead / "b"):
        path.write_bytes(bytes(MIB))
    damage_inodes(monkeypatch, *paths)

    async def clean(files):
        await files.remove_leftovers()
        for _ in range(2):
            await files.remove_stale_partials()
        assert await files.quarantine(INTACT, size_bytes=1)
        await files.remove_quarantined(await files.quarantined())
        assert await files.quarantined() == []
        assert not await files.home.is_writing(seals=False)

    bed.run(clean(bed.files))

    assert bed.fatal == []
    assert not list(bed.path.rglob("b"))


def test_blob_disk_with_a_damaged_file_serves_the_rest_and_can_be_drained(tmp_path, monkeypatch):
    record = DiskRecord(cluster="ab", node="n1")
    disk = enrol(record, str(tmp_path / "disk"), data="/nonexistent/data", ids=SystemIds())
    prepare_directories(disk.path)
    attached = Bed(tmp_path / "disk")
    for blob_id in (DAMAGED, INTACT):
        attached.run(attached.put(blob_id, DATA))
    attached.files.close()
    write_record(str(tmp_path), with_disk(record, replace(disk, use=DiskState.DRAINING)))
    (tmp_path / "blobs").mkdir()
    bed = Bed(tmp_path / "blobs", attached=AttachedDisks(str(tmp_path)))
    damage_inodes(monkeypatch, attached.file(DAMAGED))
    lost = []

    async def drain():
        mover = DiskMover(bed.files, throttle=unthrottled, on_lost=lost.append)
        await mover.step(MoveBlobs(disk.path, ""), None)
        assert lost == [DAMAGED]
        assert (await mover.step(MoveBlobs(disk.path, ""), None)).blobs_found == 0
        assert len(bed.files.disks()) == 2
        assert await bed.get(INTACT) == DATA

    with closing(bed.files):
        asyncio.run(drain())


def test_scrub_calls_the_file_damaged_until_another_disk_has_the_blob(tmp_path, monkeypatch):
    record = DiskRecord(cluster="ab", node="n1")
    disk = enrol(record, str(tmp_path / "disk"), data="/nonexistent/data", ids=SystemIds())
    prepare_directories(disk.path)
    write_record(str(tmp_path), with_disk(replace(record, home=DiskState.STANDBY), disk))
    (tmp_path / "blobs").mkdir()
    bed = Bed(tmp_path / "blobs", attached=AttachedDisks(str(tmp_path)))
    bed.file(DAMAGED).touch()
    damage_inodes(monkeypatch, bed.file(DAMAGED))
    checker = checker_of(bed)

    async def scrub():
        (checked,) = await checker.check([expected(DAMAGED)])
        assert checked.state is ReplicaState.DAMAGED
        assert "Input/output error" in checked.why
        with pytest.raises(Exception, match="Input/output error"):
            await anext(checker.slices(expected(DAMAGED)))

        await bed.put(DAMAGED, DATA)

        assert (await checker.check([expected(DAMAGED)]))[0].state is ReplicaState.SOUND
        assert [count async for count in checker.slices(expected(DAMAGED))] == [len(DATA)]
        assert await bed.get(DAMAGED) == DATA

    with closing(bed.files):
        asyncio.run(scrub())
