"""The checks of a blob disk's path and marker, and the isolation of its errors."""

import asyncio
import errno
import threading
from contextlib import closing
from copy import replace

import pytest

from sos.base.timing.clock import SystemIds
from sos.blob.disks.attached import AttachedDisks, DiskGuard
from sos.blob.disks.record import DiskRecord, write_record
from sos.blob.store.disk_threads import DiskLost
from sos.blob.store.files import BlobFiles, prepare_directories
from sos.cluster.disks.enrolment import DiskRefused, enrol, with_disk
from sos.config.loader import load
from sos.host.storage.disk_usage import DiskState
from sos.host.storage.io_errors import sync_failed
from sos.host.storage.volumes import unmounted_parent

RECORD = DiskRecord(cluster="ab", node="n1")


def _enrol(record, path):
    return enrol(record, str(path), data="/nonexistent/data", ids=SystemIds())


def test_flags_and_the_variable_give_the_same_list(tmp_path):
    paths = (f"{tmp_path}/a", f"{tmp_path}/b")
    data = {"data": f"{tmp_path}/data"}
    by_flags = load(data | {"blob-dir": [f"{path}/" for path in paths]}, environment={})
    by_variable = load(data, environment={"SOS_BLOB_DIR": ",".join(paths)})
    assert by_flags.node.blob_dirs == by_variable.node.blob_dirs == paths


def test_path_below_an_unmounted_entry_of_fstab_is_found(tmp_path):
    fstab = tmp_path / "fstab"
    fstab.write_text(
        f"UUID=1 / ext4 defaults\n# UUID=2 {tmp_path}/old ext4\nUUID=3 none swap\n"
        f"UUID=4 {tmp_path}/disk\\0401 ext4 nofail\n"
    )
    assert unmounted_parent(f"{tmp_path}/disk 1/sos", str(fstab)) == f"{tmp_path}/disk 1"
    assert unmounted_parent(f"{tmp_path}/disk 10", str(fstab)) is None
    assert unmounted_parent(f"{tmp_path}/old", str(fstab)) is None


def test_marked_disk_keeps_its_id_and_is_refused_by_another_node(tmp_path):
    disk = _enrol(RECORD, tmp_path / "a")
    (tmp_path / "a").rename(tmp_path / "b")
    assert _enrol(with_disk(RECORD, disk), tmp_path / "b").disk_id == disk.disk_id
    with pytest.raises(DiskRefused, match="belongs to node n1"):
        _enrol(DiskRecord(cluster="ab", node="n2"), tmp_path / "b")


def test_copy_of_a_disk_is_refused(tmp_path):
    record = with_disk(RECORD, _enrol(RECORD, tmp_path / "a"))
    (tmp_path / "b").mkdir()
    (tmp_path / "b" / "sos-disk").write_bytes((tmp_path / "a" / "sos-disk").read_bytes())
    with pytest.raises(DiskRefused, match="or a copy"):
        _enrol(record, tmp_path / "b")


@pytest.mark.parametrize(
    "error",
    [
        OSError(errno.EIO, "I/O error"),
        OSError(errno.EROFS, "read-only"),
        sync_failed("file", OSError(errno.EIO, "I/O error")),
    ],
)
def test_disk_error_ends_the_wait_for_every_job_on_that_disk(error):
    failures, released = [], threading.Event()

    def fail():
        raise error

    async def run():
        threads = DiskGuard("/disk", lambda: failures.append(1)).new_threads(2, "test")
        hung = threads.submit(released.wait)
        for job in (threads.submit(fail), hung):
            with pytest.raises(DiskLost):
                await job
        with pytest.raises(DiskLost):
            await threads.submit(lambda: "succeeds, but is not acknowledged")
        released.set()
        threads.close()

    asyncio.run(run())
    assert failures == [1]


@pytest.mark.parametrize("size_bytes", [100, 2 << 20])
@pytest.mark.parametrize("is_replica", [False, True])
def test_upload_that_began_before_a_drain_does_not_fail_the_disk(tmp_path, is_replica, size_bytes):
    blob_id, home = bytes(16), str(tmp_path / "blobs")
    disk = _enrol(RECORD, tmp_path / "disk")
    (tmp_path / "blobs").mkdir()
    for path in (home, disk.path):
        prepare_directories(path)
    write_record(str(tmp_path), with_disk(replace(RECORD, home=DiskState.STANDBY), disk))

    async def run(files):
        await files.attached.refresh()
        if is_replica:
            sink = await files.create_replica(blob_id, size_bytes)
        else:
            sink = files.create(blob_id)
        async with sink:
            await sink.write(b"too little to be flushed")
            write_record(str(tmp_path), with_disk(RECORD, replace(disk, use=DiskState.DRAINING)))
            await files.attached.refresh()
            (draining,) = files.attached.others
            assert not await draining.directory.is_writing(seals=True)
            await sink.write(bytes(size_bytes))
            await sink.commit()
        assert files.attached.others == [draining]
        assert await files.home.exists(blob_id)

    attached = AttachedDisks(str(tmp_path))
    with closing(BlobFiles(home, on_fatal=print, reserve_bytes=0, attached=attached)) as files:
        asyncio.run(run(files))


@pytest.mark.parametrize("is_unmounted", [True, False])
def test_cleanup_skips_an_unmounted_disk_that_is_still_in_service(tmp_path, is_unmounted):
    blob_id, home = bytes(16), tmp_path / "blobs"
    disk = _enrol(RECORD, tmp_path / "disk")
    home.mkdir()
    for path in (str(home), disk.path):
        prepare_directories(path)
    write_record(str(tmp_path), with_disk(RECORD, disk))
    (home / "begun" / blob_id.hex()).touch()

    async def run(files):
        await files.attached.refresh()
        if not is_unmounted:
            (tmp_path / "disk" / "begun").rmdir()
            with pytest.raises(FileNotFoundError):
                await files.partial_downloads()
            return
        (tmp_path / "disk").rename(tmp_path / "away")
        (tmp_path / "disk").mkdir()
        assert await files.partial_downloads() == [blob_id]
        assert [await files.remove_stale_partials() for _ in range(2)] == [0, 1]
        assert await files.quarantined() == []
        await files.remove_expired_pins()

    attached = AttachedDisks(str(tmp_path))
    with closing(BlobFiles(str(home), on_fatal=print, attached=attached)) as files:
        asyncio.run(run(files))
