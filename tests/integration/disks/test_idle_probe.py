"""The idle probe reaches the device on Btrfs. Where a cache hides the device, status says so."""

import os
import re
import subprocess
from pathlib import Path

import pytest

from sos.cluster.disks import device_read
from sos.cluster.disks.device_read import PROBE_FILE, read_from_device
from sos.host.storage.volumes import volume_of
from tests.support.cluster.disks import assert_writes_end
from tests.support.cluster.drives import WAIT_S, Machine, check, write
from tests.support.cluster.objects import until
from tests.support.faults.capabilities import needs, run_in_jail
from tests.support.faults.drives import Condition, btrfs_drive, drive_supply
from tests.support.faults.tmpfs import small_disk
from tests.support.faults.volumes import run


def read_count(drive):
    return int(Path("/sys/class/block", Path(drive.device).name, "stat").read_text().split()[0])


def prober(path, kind):
    """Return a function that probes the directory ``path``."""
    (path / "pins").mkdir()
    (path / "record").write_text("{}")
    run("sync", "--file-system", str(path))
    return lambda: read_from_device(str(path / "record"), str(path), kind)


def probe_btrfs(directory, options):
    with btrfs_drive(Path(directory, "drive"), options) as drive:
        probe = prober(drive.path, "btrfs")
        for _ in range(3):
            before = read_count(drive)
            assert probe()
            assert read_count(drive) > before
        drive.set_condition(Condition.FAILING)
        with pytest.raises(OSError, match="Input/output error"):
            probe()


@needs("btrfs")
@pytest.mark.parametrize("options", ["noatime", "compress=lzo", "compress-force=zstd"])
def test_each_probe_reads_from_the_device_of_btrfs(tmp_path, options):
    run_in_jail(probe_btrfs, tmp_path, options)


def probe_without_room(directory):
    with btrfs_drive(Path(directory, "drive")) as drive:
        probe = prober(drive.path, "btrfs")
        filler = drive.path / "filler"
        subprocess.run(["dd", "if=/dev/zero", f"of={filler}", "bs=64K", "conv=fsync"], check=False)
        assert not probe()
        filler.unlink()
        run("mount", "-o", "remount,ro", str(drive.path))
        assert not probe()
        run("mount", "-o", "remount,rw", str(drive.path))
        assert probe()
        run("mount", "-o", "remount,ro", str(drive.path))
        assert probe()


@needs("btrfs")
def test_full_or_read_only_disk_gets_its_file_later_and_does_not_fail(tmp_path):
    run_in_jail(probe_without_room, tmp_path)


def probe_bad_sector(directory):
    with btrfs_drive(Path(directory, "drive")) as drive:
        probe = prober(drive.path, "btrfs")
        assert probe()
        drive.set_condition(Condition.FAILING)
        with pytest.raises(OSError, match="Input/output error"):
            probe()
        drive.set_condition(Condition.WORKING)
        assert not (drive.path / PROBE_FILE).exists()
        assert probe()


@needs("btrfs")
def test_unreadable_probe_file_is_replaced(tmp_path):
    run_in_jail(probe_bad_sector, tmp_path)


def probe_ext4(directory):
    with drive_supply(Path(directory, "images"), "ext4") as new_drive:
        drive = new_drive()
        drive.mount(Path(directory, "drive"))
        assert prober(drive.path, "ext4")()
        assert not (drive.path / PROBE_FILE).exists()


@needs("ext4")
def test_ext4_needs_no_further_file(tmp_path):
    run_in_jail(probe_ext4, tmp_path)


@pytest.mark.parametrize("kind", ["zfs", "nfs4", "fuse.mergerfs"])
def test_counted_read_is_no_evidence_on_a_file_system_with_its_own_cache(
    tmp_path, monkeypatch, kind
):
    monkeypatch.setattr(device_read, "blocks_read", iter(range(100)).__next__)
    assert not prober(tmp_path, kind)()
    assert not os.listdir(tmp_path / "pins")


def fail_an_idle_btrfs_disk(directory, role):
    machine = Machine(Path(directory), 3 if role == "drive" else 2)
    data, *_, last = machine.drives
    words = machine.drives if role == "drive" else (data, "--blob-dir", last)
    for path in machine.drives:
        path.mkdir()
    finding = "I/O ERRORS" if role == "drive" else "FAILED"
    with (
        btrfs_drive(last, "noatime,compress-force=zstd") as drive,
        machine.running("serve", *words),
    ):
        machine.wait_ready(3 if role == "drive" else 1)
        write(machine)
        assert_writes_end([last])
        assert machine.status()["health"] == "healthy"
        assert not re.search(f"{last}.*not checked", machine.sos("status").stdout)
        before = read_count(drive)
        until(lambda: read_count(drive) >= before + 2, "two reads of the device", WAIT_S)

        drive.set_condition(Condition.FAILING)

        until(lambda: finding in machine.sos("status").stdout, finding, WAIT_S)
        assert machine.status()["health"] != "healthy"


@needs("btrfs")
@pytest.mark.long
@pytest.mark.timeout(400)
@pytest.mark.parametrize("role", ["drive", "blob disk"])
def test_idle_store_notices_a_failed_btrfs_disk(tmp_path, role):
    run_in_jail(fail_an_idle_btrfs_disk, tmp_path, role)


def lose_the_probe_files(directory):
    machine = Machine(Path(directory), 1)
    with btrfs_drive(machine.directory / "pool") as drive:
        data, disk = machine.drives = [drive.path / "data", drive.path / "disk"]
        disk.mkdir()
        words = ("serve", data, "--blob-dir", disk)
        files = (data / "blobs" / PROBE_FILE, disk / PROBE_FILE)
        with machine.running(*words):
            machine.wait_ready(1)
            write(machine)
        for file in files:
            file.unlink(missing_ok=True)
        with machine.running(*words):
            until(lambda: all(map(Path.exists, files)), "a probe file on each disk", WAIT_S)
        verified = machine.sos("verify", str(data))
        assert verified.returncode == 0, verified.stdout + verified.stderr
        assert "probe" not in verified.stdout
        with machine.running(*words):
            machine.wait_ready(1)
            check(machine)


@needs("btrfs")
@pytest.mark.long
@pytest.mark.timeout(400)
def test_directories_without_the_file_get_it(tmp_path):
    run_in_jail(lose_the_probe_files, tmp_path)


@needs("tmpfs")
@pytest.mark.parametrize("role", ["drive", "data directory", "blob disk"])
def test_disk_behind_a_cache_is_not_checked_and_stays_healthy(tmp_path, role):
    """Like the cache of ZFS, a tmpfs answers every read from memory."""
    machine = Machine(tmp_path, 3 if role == "drive" else 2)
    data, *_, cached = machine.drives
    words = {"drive": machine.drives, "data directory": [cached]}
    for path in machine.drives:
        path.mkdir()
    with (
        small_disk(cached, 512 << 20),
        machine.running("serve", *words.get(role, (data, "--blob-dir", cached))),
    ):
        machine.wait_ready(3 if role == "drive" else 1)
        until(lambda: "not checked" in machine.sos("status").stdout, "the note", WAIT_S)
        until(lambda: machine.status()["health"] == "healthy", "a healthy store", WAIT_S)
        status = machine.status()
        disks = [disk for member in status["members"] for disk in member["storage"]["disks"]]

        for rows in filter(None, (disks, status["drives"])):
            unchecked = {row["path"].removesuffix("/blobs") for row in rows if row["is_unchecked"]}
            assert str(cached) in unchecked
            assert len(unchecked) == 1 or volume_of(str(tmp_path)).has_unknown_disks
