"""Pools and physical disks, from a made-up /sys and mount table."""

import pytest

from sos.base.limits import GIB
from sos.host.storage import volumes
from sos.host.storage.disk import subtract_uncommitted


@pytest.fixture
def mounted(tmp_path, monkeypatch):
    """Return a function that describes a path on the given mount."""
    index = tmp_path / "class/block"

    def link(directory, names):
        directory.mkdir(parents=True)
        for name in names:
            (directory / name).symlink_to(index / name)

    index.mkdir(parents=True)
    for path, number, parts in (
        ("sda", "8:0", ()),
        ("sda/sda1", "8:1", ()),
        ("sda/sda2", "8:2", ()),
        ("sdb", "8:16", ()),
        ("vda", "254:0", ()),
        ("nvme0n1", "259:0", ()),
        ("md0", "9:0", ("sda2", "sdb")),
        ("md0/md0p1", "259:1", ()),
        ("dm-0", "253:0", ("md0p1",)),
        ("dm-1", "253:1", ("sda1",)),
    ):
        device = tmp_path / "devices" / path
        link(device / "slaves", parts)
        (device / "dev").write_text(f"{number}\n")
        (index / device.name).symlink_to(device)
        if "/" in path:
            (device / "partition").touch()
    (index / "dm-1/dm").mkdir()
    (index / "dm-1/dm/name").write_text("made-up\n")
    link(tmp_path / "fs/btrfs/features", ())
    link(tmp_path / "fs/btrfs/uuid/devices", ("dm-1", "nvme0n1"))
    monkeypatch.setattr(volumes, "_SYS", tmp_path)
    monkeypatch.setattr(volumes, "_MOUNTS", tmp_path / "mounts")

    def describe(number, kind, source):
        row = f"{volumes.mount_id(tmp_path)} 1 {number} / /a\\040b rw shared:1 - {kind} {source} rw"
        (tmp_path / "mounts").write_text(row)
        return volumes.volume_of(str(tmp_path / "not/made/yet"))

    return describe


@pytest.mark.parametrize(
    ("mount", "disks"),
    [
        ("8:16 xfs /dev/sdb", ("sdb",)),
        ("8:1 ext4 /dev/root", ("sda",)),
        ("9:0 ext4 /dev/md0", ("sda", "sdb")),
        ("253:0 ext4 /dev/mapper/lvm-on-md", ("sda", "sdb")),
        ("0:40 btrfs /dev/mapper/made-up", ("nvme0n1", "sda")),
        ("0:41 zfs tank/a/b", ("ZFS pool tank",)),
        ("0:42 tmpfs sda", ("tmpfs 0:42",)),
        ("8:99 ext4 /dev/hidden", ("ext4 8:99",)),
    ],
)
def test_mount_leads_to_its_physical_disks(mounted, mount, disks):
    volume = mounted(*mount.split())

    assert (volume.disks, volume.device) == (disks, mount.split()[2])
    assert volume.has_unknown_disks == mount.startswith(("0:42", "8:99"))


@pytest.mark.parametrize(
    ("mount", "is_rotational"),
    [
        ("8:1 ext4 /dev/sda1", False),
        ("9:0 ext4 /dev/md0", True),
        ("254:0 ext4 /dev/vda", None),
        ("0:41 zfs tank", None),
    ],
)
def test_one_real_hard_disk_makes_a_volume_rotational(mounted, tmp_path, mount, is_rotational):
    for disk, flag in (("sda", 0), ("sdb", 1), ("vda", 1)):
        queue = tmp_path / "devices" / disk / "queue"
        queue.mkdir()
        (queue / "rotational").write_text(f"{flag}\n")

    assert mounted(*mount.split()).is_rotational is is_rotational


def test_datasets_share_the_space_of_their_pool_but_partitions_do_not(mounted):
    tank = mounted("0:1", "zfs", "tank").pool

    assert mounted("0:2", "zfs", "tank/a").pool == tank != mounted("0:3", "zfs", "tank2/a").pool
    assert mounted("8:1", "xfs", "/dev/sda1").pool != mounted("8:2", "xfs", "/dev/sda2").pool


def test_mount_point_is_spelled_as_in_released_drive_records(mounted):
    assert mounted("8:1", "xfs", "/dev/sda1").mount_point == r"/a\040b"


def test_device_number_is_the_pool_without_a_mount_table(tmp_path, monkeypatch):
    monkeypatch.setattr(volumes, "_MOUNTS", tmp_path / "absent")

    assert volumes.volume_of(str(tmp_path)).pool == tmp_path.stat().st_dev


@pytest.mark.parametrize(
    ("kind", "reported_bytes", "free_bytes"),
    [
        ("btrfs", 1000, 680),
        ("btrfs", 100, 0),
        ("btrfs", 100 * GIB, 100 * GIB),
        ("ext4", 1000, 1000),
    ],
)
def test_uncommitted_data_of_btrfs_reduces_scarce_space(
    mounted, tmp_path, kind, reported_bytes, free_bytes
):
    counters = tmp_path / "fs/btrfs/uuid/allocation/data"
    counters.mkdir(parents=True)
    (counters / "bytes_reserved").write_text("300\n")
    (counters / "bytes_may_use").write_text("20\n")

    assert subtract_uncommitted(reported_bytes, mounted("0:40", kind, "/dev/nvme0n1")) == free_bytes


def test_btrfs_with_hidden_counters_keeps_its_reported_space(mounted):
    assert subtract_uncommitted(1000, mounted("0:40", "btrfs", "/dev/nvme0n1")) == 1000
