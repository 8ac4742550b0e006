"""The checks of a blob disk's path and marker, and the isolation of its errors."""

import asyncio
import errno
import threading

import pytest

from sos.base.clock import SystemIds
from sos.blob.disks.isolation import DiskGuard
from sos.blob.disks.record import DiskRecord
from sos.blob.store.disk_threads import DiskLost
from sos.cluster.disks.enrolment import DiskRefused, enrol, with_disk
from sos.config.blob_dirs import unmounted_parent
from sos.config.loader import load
from sos.host.io_errors import sync_failed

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
