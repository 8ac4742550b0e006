"""The contract of ``Disk`` and ``File``, tested on the real and on the simulated disk."""

import errno
import os
import random
import stat
import subprocess
import sys
from collections.abc import Callable
from contextlib import closing
from pathlib import Path

import pytest

from sos.base.errors import EXIT_DISK, DiskFull, FatalStop, StartRefused, is_shortage
from sos.catalog.store.environment import has_pointer, write_pointer
from sos.host.storage.disk import SystemDisk
from sos.host.storage.disk_interface import Disk
from sos.host.storage.io_errors import is_caused_by_full_disk
from tests.support.faults.calls import failing
from tests.support.faults.simdisk import SimDisk

Place = tuple[Disk, str]


@pytest.fixture(params=["system", "simulated"])
def place(request: pytest.FixtureRequest, tmp_path: Path) -> Place:
    if request.param == "system":
        return SystemDisk(), str(tmp_path)
    disk = SimDisk()
    disk.mkdir("/d")
    return disk, "/d"


def test_written_bytes_are_read_back_and_gaps_are_zeros(place: Place) -> None:
    """pread returns what pwrite wrote, and fewer bytes only at the end of the file."""
    disk, root = place
    file = disk.create(f"{root}/a")

    file.pwrite(b"hello", 3)
    file.pwrite(memoryview(b"J"), 3)
    file.fsync()
    file.fdatasync()

    assert file.size() == disk.size(f"{root}/a") == 8
    assert file.pread(100, 0) == b"\0\0\0Jello"
    assert file.pread(2, 4) == b"el"
    assert file.pread(5, 8) == b""
    file.close()
    file.close()


def test_fallocate_grows_with_zeros_and_keeps_what_is_there(place: Place) -> None:
    """A preallocated segment reads as zeros where nothing was written."""
    disk, root = place
    file = disk.create(f"{root}/a")
    file.pwrite(b"x", 0)

    file.fallocate(0, 4096)
    file.fallocate(0, 16)

    assert file.pread(5000, 0) == b"x" + bytes(4095)
    file.truncate(2)
    assert file.pread(10, 0) == b"x\0"


def test_names(place: Place) -> None:
    """create, rename, unlink and listing agree on which files exist."""
    disk, root = place
    disk.create(f"{root}/b").close()
    disk.create(f"{root}/a").close()
    with pytest.raises(FileExistsError):
        disk.create(f"{root}/a")
    with pytest.raises(FileNotFoundError):
        disk.open(f"{root}/c")
    file = disk.open(f"{root}/b", writable=True)
    file.pwrite(b"from b", 0)

    disk.rename(f"{root}/b", f"{root}/a")
    disk.mkdir(f"{root}/sub")
    disk.fsync_directory(root)

    assert disk.listing(root) == ["a", "sub"]
    assert disk.is_directory(f"{root}/sub")
    assert not disk.is_directory(f"{root}/a")
    assert disk.open(f"{root}/a").pread(10, 0) == b"from b"
    disk.unlink(f"{root}/a")
    disk.rmdir(f"{root}/sub")
    assert disk.listing(root) == []
    assert not disk.exists(f"{root}/a")
    with pytest.raises(FileNotFoundError):
        disk.listing(f"{root}/none")


def test_read_only_files_are_not_written(place: Place) -> None:
    """A reader cannot change a file by mistake."""
    disk, root = place
    disk.create(f"{root}/a").close()

    with pytest.raises(OSError):  # noqa: PT011 - the number differs between systems
        disk.open(f"{root}/a").pwrite(b"x", 0)


def test_a_copy_has_another_identity_and_a_moved_file_the_same(place: Place) -> None:
    """A copied data directory is detected, and a renamed file is not mistaken for a copy."""
    disk, root = place
    first = disk.create(f"{root}/a")
    own = first.identity()
    other = disk.create(f"{root}/b").identity()

    disk.rename(f"{root}/a", f"{root}/c")

    assert own != other
    assert disk.open(f"{root}/c").identity() == own


def test_lock_is_exclusive(place: Place) -> None:
    """Two processes never use the same data directory."""
    disk, root = place
    lock = disk.lock(f"{root}/lock")
    with pytest.raises(StartRefused, match="in use by another process") as refused:
        disk.lock(f"{root}/lock")
    assert "\n" not in str(refused.value)

    lock.close()
    lock.close()

    disk.lock(f"{root}/lock").close()


def test_a_lock_ends_with_its_process(tmp_path: Path) -> None:
    """After kill -9, the node restarts without manual cleanup."""
    program = (
        "import os, signal; from sos.host.storage.disk import SystemDisk\n"
        f"SystemDisk().lock({str(tmp_path / 'lock')!r}); os.kill(os.getpid(), signal.SIGKILL)"
    )

    subprocess.run([sys.executable, "-c", program], check=False)

    SystemDisk().lock(str(tmp_path / "lock")).close()


def test_files_are_private(tmp_path: Path) -> None:
    """Files are 0600 and directories 0700, whatever the umask is."""
    disk = SystemDisk()
    old = os.umask(0)
    try:
        disk.create(str(tmp_path / "f")).close()
        disk.mkdir(str(tmp_path / "d"))
    finally:
        os.umask(old)

    assert stat.S_IMODE(os.stat(tmp_path / "f").st_mode) == 0o600
    assert stat.S_IMODE(os.stat(tmp_path / "d").st_mode) == 0o700


def test_no_space_raises_disk_full() -> None:
    """A full disk raises DiskFull. The real disk is tested with /dev/full."""
    file = SystemDisk().open("/dev/full", writable=True)

    with pytest.raises(DiskFull):
        file.pwrite(b"x", 0)


def test_short_writes_are_completed(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Short writes are continued until all data is written."""
    pwrite = os.pwrite
    monkeypatch.setattr(os, "pwrite", lambda fd, data, offset: pwrite(fd, data[:3], offset))
    file = SystemDisk().create(str(tmp_path / "a"))

    file.pwrite(b"0123456789", 2)

    file.close()
    assert (tmp_path / "a").read_bytes() == bytes(2) + b"0123456789"


def test_disk_error_is_not_a_shortage(tmp_path: Path) -> None:
    """P19: a disk error is its own cause, so walking the chain of causes must not loop forever."""
    with pytest.raises(FileNotFoundError) as raised:
        SystemDisk().create(str(tmp_path / "absent" / "a"))

    assert not is_shortage(raised.value)


def test_a_failed_sync_stops_the_process() -> None:
    """A failed fsync raises FatalStop with EXIT_DISK. A pipe serves as a file that cannot sync."""
    reading, writing = os.pipe()
    try:
        file = SystemDisk().open(f"/proc/self/fd/{writing}", writable=True)
        with pytest.raises(FatalStop) as stop:
            file.fsync()
        assert stop.value.exit_code == EXIT_DISK
        file.close()
    finally:
        os.close(reading)
        os.close(writing)


# --- what only the simulated disk can do ----------------------------------------------------------
def _simulated() -> SimDisk:
    disk = SimDisk()
    disk.mkdir("/d")
    disk.fsync_directory("/")
    return disk


def test_power_loss_keeps_what_was_synced_and_may_lose_the_rest() -> None:
    """The simulated power loss produces only states that a real disk can produce."""
    outcomes = set()
    for seed in range(40):
        disk = _simulated()
        file = disk.create("/d/a")
        file.pwrite(b"s" * 2048, 0)
        file.fsync()
        disk.fsync_directory("/d")
        file.pwrite(b"u" * 2048, 0)
        disk.create("/d/b")

        disk.power_loss(random.Random(seed))

        content = disk.content("/d/a")
        assert all(content[at : at + 512] in (b"s" * 512, b"u" * 512) for at in range(0, 2048, 512))
        outcomes.add((content, disk.exists("/d/b")))
    assert len(outcomes) > 5


def test_an_unsynced_name_is_lost_with_its_file() -> None:
    """Syncing a file does not make its name durable."""
    disk = _simulated()
    file = disk.create("/d/a")
    file.pwrite(b"x", 0)
    file.fsync()

    states = list(disk.power_loss_states())

    assert {state.exists("/d/a") for state in states} == {True, False}


def test_crash_keeps_the_page_cache_and_closes_files() -> None:
    """Unlike a power loss, a killed process loses no written data."""
    disk = _simulated()
    file = disk.create("/d/a")
    file.pwrite(b"x", 0)
    disk.lock("/d/lock")

    disk.crash()

    assert disk.content("/d/a") == b"x"
    disk.lock("/d/lock").close()
    with pytest.raises(OSError, match="file is closed"):
        file.pread(1, 0)


def test_a_failed_sync_drops_the_dirty_sectors_and_the_next_succeeds() -> None:
    """The simulated disk behaves like Linux here, so tests catch code that retries a sync."""
    disk = _simulated()
    file = disk.create("/d/a")
    file.pwrite(b"x" * 600, 0)
    fault = disk.fail("fdatasync", 1, "eio")

    with pytest.raises(FatalStop):
        file.fdatasync()
    file.fdatasync()

    assert fault.hits == 1
    assert disk.content("/d/a") == b""


@pytest.mark.parametrize(
    ("operation", "call"),
    [
        ("create", lambda disk: disk.create("/d/n")),
        ("pwrite", lambda disk: disk.open("/d/a", writable=True).pwrite(b"x", 0)),
        ("fallocate", lambda disk: disk.open("/d/a", writable=True).fallocate(0, 10)),
        ("rename", lambda disk: disk.rename("/d/a", "/d/n")),
        ("mkdir", lambda disk: disk.mkdir("/d/n")),
    ],
)
def test_planned_faults_hit_the_nth_call(operation: str, call: Callable[[SimDisk], object]) -> None:
    """Each planned fault is injected once and counted."""
    disk = _simulated()
    disk.create("/d/a")
    fault = disk.fail(operation, 1, "enospc", part="/d/")

    with pytest.raises(DiskFull):
        call(disk)
    call(disk)

    assert fault.hits == 1


def test_ignored_syncs_lose_everything() -> None:
    """A control run without fsync loses data, which shows that durability tests can fail."""
    disk = _simulated()
    disk.ignore_syncs = True
    file = disk.create("/d/a")
    file.pwrite(b"x", 0)
    file.fsync()
    disk.fsync_directory("/d")

    assert any(not state.exists("/d/a") for state in disk.power_loss_states())


def test_a_shared_directory_is_open_before_its_names_change(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Linux does not report a failed sync to descriptors that are opened later (fsync(2))."""
    synced: list[int] = []
    monkeypatch.setattr(os, "fsync", lambda descriptor: synced.append(os.fstat(descriptor).st_ino))
    (tmp_path / "shared").mkdir()

    with SystemDisk().syncing_directory(str(tmp_path / "shared")):
        moved = (tmp_path / "shared").rename(tmp_path / "moved")
        assert not synced

    assert synced == [moved.stat().st_ino]


def test_enomem_on_stat_does_not_mean_missing(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Otherwise a start would consider its vote, identity or catalog lost, and reset the node."""
    with monkeypatch.context() as patch:
        patch.setattr(os, "lstat", failing(errno.ENOMEM))
        with pytest.raises(OSError, match="Cannot allocate memory"):
            SystemDisk().exists(str(tmp_path))
        with pytest.raises(OSError, match="Cannot allocate memory"):
            has_pointer(tmp_path)


def test_a_failed_close_does_not_hide_a_failed_sync(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Network file systems report a lost write at both calls. The sync error must prevail."""
    file = SystemDisk().create(str(tmp_path / "file"))
    real_close = os.close

    def close(descriptor: int) -> None:
        real_close(descriptor)
        failing(errno.EIO)(descriptor)

    with monkeypatch.context() as patch:
        patch.setattr(os, "fsync", failing(errno.EIO))
        patch.setattr(os, "close", close)
        with pytest.raises(FatalStop), closing(file):
            file.fsync()


@pytest.mark.parametrize("call", ["open", "pwrite", "fsync", "rename"])
def test_enospc_from_a_sync_is_not_a_full_disk(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, call: str
) -> None:
    """P19: a node restarts automatically after a full disk, but never after a failed sync."""
    monkeypatch.setattr(os, call, failing(errno.ENOSPC))

    def write_by_disk() -> None:
        with closing(SystemDisk().create(str(tmp_path / "a"))) as file:
            file.pwrite(b"a", 0)
            file.fsync()
        SystemDisk().rename(str(tmp_path / "a"), str(tmp_path / "b"))

    for write in (write_by_disk, lambda: write_pointer(tmp_path, 1)):
        with pytest.raises((OSError, FatalStop)) as raised:
            write()
        stop = FatalStop("catalog", exit_code=EXIT_DISK)
        stop.__cause__ = raised.value
        assert is_caused_by_full_disk(stop) == (call != "fsync")


def test_full_disk_does_not_hide_a_failed_sync() -> None:
    """P19: on a copy-on-write file system, the cleanup after a failed sync may find no space."""
    full = DiskFull(errno.ENOSPC, "unlink")
    full.__context__ = FatalStop("sync", exit_code=EXIT_DISK)

    assert not is_caused_by_full_disk(full)
