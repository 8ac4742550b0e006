"""Drives and blob directories on real partitions, Btrfs subvolumes and bare mount points."""

import shutil
import subprocess
import sys
from contextlib import ExitStack
from pathlib import Path
from urllib.request import urlopen

import pytest

from sos.host.storage.volumes import unmounted_parent, volume_of
from sos.node.drives.files import Inspector
from tests.support.cluster.drives import WAIT_S, Machine
from tests.support.cluster.objects import until
from tests.support.faults.capabilities import needs

pytestmark = needs("power")  # Loop devices and mounts.
MIB = 1 << 20


def run(*command):
    return subprocess.check_output([*map(str, command)], text=True).strip()


@pytest.fixture
def stack():
    with ExitStack() as stack:
        yield stack


def attach(stack, file, size="768M"):
    run("truncate", f"--size={size}", file)
    device = run("losetup", "--find", "--show", "--partscan", file)
    stack.callback(run, "losetup", "--detach", device)
    return device


def mount(stack, device, path, *options):
    path.mkdir()
    run("mount", *options, device, path)
    stack.callback(run, "umount", "--lazy", path)


def counted_status(machine):
    def counted():
        status = machine.status()
        rows = status.get("members")
        is_reported = rows and all(row["storage"] and row["in_sync"] for row in rows)
        return status if is_reported and status["tolerance"]["blobs"] is not None else None

    return until(counted, "the replicas are counted", WAIT_S)


def test_partitions_of_one_disk_are_a_finding_until_it_is_acknowledged(tmp_path, stack):
    machine, disk = Machine(tmp_path, 3), attach(stack, tmp_path / "image")
    for number, path in enumerate(machine.drives, 1):
        run("addpart", disk, number, 2048 + (number - 1) * 500_000, 500_000)
        run("mkfs.ext4", "-q", f"{disk}p{number}")
        mount(stack, f"{disk}p{number}", path)
    del machine.variables["SOS_ALLOW_SHARED_DISKS"]
    with machine.running():
        machine.wait_ready(3)
        status, doctor = counted_status(machine), machine.sos("doctor", "--json")
        assert (status["health"], status["survives_disk_loss"]) == ("degraded", False)
        assert status["raw_bytes"] == sum(shutil.disk_usage(one).total for one in machine.drives)
        assert doctor.returncode == 1
        assert f"{machine.drives[2]} share a disk ({disk.removeprefix('/dev/')})" in doctor.stdout
        urlopen(f"http://127.0.0.1:{machine.s3_port}/_sos/readyz").close()

    machine.variables["SOS_ALLOW_SHARED_DISKS"] = "1"
    with machine.running():
        machine.wait_ready(3)
        until(lambda: machine.sos("doctor").returncode == 0, "doctor passes", WAIT_S)
        status = counted_status(machine)
        assert status["survives_disk_loss"] is False
        assert status["tolerance"] == {"blobs": 0, "catalog": 0, "zones": None}


def test_directories_count_once_until_they_are_copied_to_disks_of_their_own(tmp_path, stack):
    machine = Machine(tmp_path, 3)
    del machine.variables["SOS_ALLOW_SHARED_DISKS"]
    with machine.running():
        machine.wait_ready(3)
        assert counted_status(machine)["raw_bytes"] == shutil.disk_usage(tmp_path).total

    for path in machine.drives[1:]:
        old = path.rename(path.with_suffix(".old"))
        disk = attach(stack, path.with_suffix(".image"), "8G")
        run("mkfs.ext4", "-q", disk)
        mount(stack, disk, path)
        run("cp", "-a", f"{old}/.", path)
        assert machine.sos("rejoin", "--moved", "--yes", str(path)).returncode == 0
    with machine.running():
        machine.wait_ready(3)
        until(lambda: machine.sos("doctor").returncode == 0, "doctor passes", WAIT_S)
        assert counted_status(machine)["survives_disk_loss"] is True


def test_btrfs_subvolumes_share_their_space_their_disks_and_the_reserve(tmp_path, stack):
    if not shutil.which("mkfs.btrfs") or "btrfs" not in run("cat", "/proc/filesystems"):
        pytest.skip("needs Btrfs and btrfs-progs")
    disks, pool = [attach(stack, tmp_path / name) for name in "xy"], tmp_path / "pool"
    run("mkfs.btrfs", "-q", *disks)
    mount(stack, disks[0], pool, "-o", f"device={disks[1]}")
    for name in ("data", "a", "b"):
        run("btrfs", "subvolume", "create", pool / name)
    mount(stack, disks[0], tmp_path / "b", "-o", "subvol=b")
    (tmp_path / "fstab").write_text(f"LABEL=absent {pool}/a ext4 nofail\n")

    assert {f"/dev/{name}" for name in volume_of(f"{pool}/a").disks} == set(disks)
    assert unmounted_parent(f"{pool}/a", f"{tmp_path}/fstab") == f"{pool}/a"
    machine = Machine(tmp_path, 1)
    with machine.running(
        "serve", pool / "data", f"--blob-dir={pool}/a", f"--blob-dir={tmp_path}/b"
    ):
        machine.wait_ready(1)
        status = counted_status(machine)
    assert status["usable_bytes"] < status["raw_bytes"] == shutil.disk_usage(pool).total
    assert len({disk["reserve_bytes"] for disk in status["storage"]["disks"]}) == 1


def test_ext4_is_read_only_after_an_error(tmp_path, stack):
    disk, path = attach(stack, tmp_path / "image"), str(tmp_path / "drive")
    run("mkfs.ext4", "-q", disk)
    mount(stack, disk, Path(path), "-o", "errors=remount-ro")
    assert Inspector().inspect([path])[path].state == "ok"

    Path("/sys/fs/ext4", Path(disk).name, "trigger_fs_error").write_text("test")

    assert Inspector().inspect([path])[path].state == "read_only"


def listing_in_fstab(path):
    """Return the prefix of a command that sees an fstab of its own, which lists ``path``."""
    path.mkdir()
    fstab = path.with_name("fstab")
    fstab.write_text(f"LABEL=absent {path} ext4 nofail\n")
    script = 'mount --bind "$0" /etc/fstab && exec "$@"'
    return ("unshare", "--mount", "--propagation=private", "sh", "-c", script, fstab)


def check_refused(machine, prefix, *words):
    command = [*prefix, sys.executable, "-m", "sos", *words]
    done = subprocess.run(
        command, env=machine.variables, capture_output=True, text=True, timeout=60
    )
    assert done.returncode == 2, done.stderr
    assert f"is not mounted, though /etc/fstab lists {machine.drives[-1]}" in done.stderr
    assert [file for drive in machine.drives[1:] for file in drive.iterdir()] == []


def test_no_store_forms_grows_or_is_restored_where_a_mount_is_missing(tmp_path):
    machine, backup = Machine(tmp_path, 3), tmp_path / "backup"
    first, second, bare = machine.drives
    first.mkdir()
    second.mkdir()
    prefix = listing_in_fstab(bare)

    check_refused(machine, prefix, "serve", bare)
    check_refused(machine, prefix, "serve", *machine.drives)
    check_refused(machine, prefix, "serve", *(path / "new" for path in machine.drives))
    with machine.running("serve", first):
        machine.wait_ready(1)
        done = machine.sos("backup", "create", str(backup), "--no-encryption", f"--data={first}")
        assert done.returncode == 0, done.stderr
    check_refused(machine, prefix, "serve", *machine.drives)
    check_refused(machine, prefix, "restore", backup, "--data", bare)
    shutil.rmtree(first)
    first.mkdir()
    check_refused(machine, prefix, "restore", backup, "--data", f"{tmp_path}/d{{1...3}}")


def test_added_drive_waits_for_the_mount_that_fstab_lists(tmp_path):
    machine = Machine(tmp_path, 3)
    with machine.running("serve", *machine.drives[:2]):
        machine.wait_ready(2)
    with machine.running(prefix=listing_in_fstab(machine.drives[2])):
        machine.wait_ready(2)
        machine.wait_for("is not mounted, though /etc/fstab lists")
    assert list(machine.drives[2].iterdir()) == []


def test_status_calls_the_disks_of_drives_without_a_device_unknown(tmp_path, stack):
    machine = Machine(tmp_path, 3)
    for drive in machine.drives:
        mount(stack, "tmpfs", drive, "-t", "tmpfs")
    with machine.running():
        machine.wait_ready(3)
        until(lambda: "share no disk" in machine.sos("status").stdout, "the note", WAIT_S)
        assert counted_status(machine)["survives_disk_loss"] is None
        assert "unknown" in machine.sos("status").stdout.replace(":", "").split()


def test_drives_of_another_owner_need_chown_and_are_not_taken_for_a_new_store(tmp_path):
    machine = Machine(tmp_path, 3)
    for drive in machine.drives:
        drive.mkdir(mode=0o700)
        shutil.chown(drive, 4321)
    unprivileged = ("setpriv", "--bounding-set=-dac_override,-dac_read_search")
    with machine.running(prefix=unprivileged, exit_code=2):
        machine.process.wait(WAIT_S)
    refusal = machine.log.read_text()
    assert f"{machine.drives[0]} cannot be used: Permission denied; run `chown -R 0`" in refusal
    assert "empty" not in refusal
