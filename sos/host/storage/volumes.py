"""Finds the mount, the pool of space and the physical disks behind a path.

It reads /proc and /sys, and needs no /dev, which containers and systemd's sandbox hide. Outside
Linux, it finds only the mount and the pool.
"""

import os
import re
import sys
import zlib
from contextlib import suppress
from pathlib import Path
from typing import Final

from msgspec import Struct

from sos.base.reporting.log_text import printable
from sos.host.filesystem import lookup

_MOUNTS: Final = Path("/proc/self/mountinfo")
_SYS: Final = Path("/sys")
_VIRTUAL_DISKS: Final = ("vd", "xvd", "loop", "nbd", "rbd")
_NAMED_POOLS: Final = 1 << 48  # Above all device numbers.
# The inode numbers of these can change with a mount, or as a file moves between a pool's disks.
_CHANGING_INODES: Final = frozenset(
    {"fuse", "fuseblk", "virtiofs", "9p", "fakeowner", "vboxsf", "vfat", "exfat"}
)


class Volume(Struct, frozen=True, kw_only=True):
    """What holds a path. The defaults mean unknown."""

    mount_point: str = ""
    mount_root: str = ""  # The directory of the file system that is mounted there.
    kind: str = ""  # Such as ext4.
    device: str = ""  # Such as /dev/sdb1 or tank/photos.
    pool: int = 0  # Paths of one machine that use the same space have the same number.
    disks: tuple[str, ...] = ()  # Such as sdb. A pool with unknown disks counts as one disk.
    has_unknown_disks: bool = False  # No device is visible, so other pools may use the same disks.
    is_halted: bool = False  # ext4 refuses writes after an error, which statvfs does not show.
    is_rotational: bool | None = None  # One of the disks is a hard disk.
    btrfs_directory: str = ""  # The directory in /sys that describes a Btrfs.


def volume_of(path: str) -> Volume:
    """Describe ``path``, or where it would be created. This can hang. Raises: OSError."""
    path = existing_parent(os.path.abspath(path))
    if sys.platform != "linux":
        return Volume(mount_point=mount_point_of(path), pool=os.stat(path).st_dev)
    row = _mount_row(path)
    if row is None:  # The table omits the mount that contains a chroot.
        pool = os.stat(path).st_dev
        number = f"{os.major(pool)}:{os.minor(pool)}"
        disks = _disks(_devices("", number))
        return Volume(pool=pool, disks=disks or (f"device {number}",), has_unknown_disks=not disks)
    # See proc_pid_mountinfo(5). Unlike st_dev, this number is equal for all Btrfs subvolumes.
    number, root, point = row[2:5]
    kind, source = row[row.index("-") + 1 :][:2]
    device = printable(_unescape(source))
    btrfs_directory = ""
    if kind == "zfs":
        name = device.partition("/")[0]
        pool = _NAMED_POOLS + zlib.crc32(name.encode())
        disks = (f"ZFS pool {name}",)
    else:
        major, minor = map(int, number.split(":"))
        pool = os.makedev(major, minor)
        devices = _devices(device, number)
        if kind == "btrfs" and (btrfs_directory := _btrfs_directory(devices)):
            devices = _entries(Path(btrfs_directory, "devices"))
        disks = _disks(devices)
    # The records of drives hold both paths as the table spells them, with its escapes.
    point, root = (os.fsencode(text).decode(errors="replace") for text in (point, root))
    return Volume(
        mount_point=point,
        mount_root=root,
        kind=kind,
        device=device,
        pool=pool,
        disks=disks or (f"{kind} {number}",),
        has_unknown_disks=not disks,
        is_halted=not {"emergency_ro", "shutdown"}.isdisjoint(row[-1].split(",")),
        is_rotational=_is_rotational(disks),
        btrfs_directory=btrfs_directory,
    )


def location_if_inodes_change(directory: str) -> str:
    """Name the directory's location, or return "" if its file system keeps inode numbers.

    The name includes the mount's root, because a container sees every volume at the same path.
    """
    with suppress(OSError):
        row = _mount_row(directory)
        if row and row[row.index("-") + 1].partition(".")[0] in _CHANGING_INODES:
            return printable(f"{row[3]} {os.path.realpath(directory)}")
    return ""


def _mount_row(path: str) -> list[str] | None:
    wanted = mount_id(path)
    return next((row for row in _rows(_MOUNTS) if row[0] == wanted), None)


def _devices(source: str, number: str) -> list[Path]:
    known = _entries(_SYS / "class/block")  # Podman hides the index /sys/dev/block.
    devices = [device for device in known if _read(device / "dev") == number]
    if not devices and source.startswith("/dev/"):  # Btrfs reports an anonymous device.
        name = os.path.basename(os.path.realpath(source))
        devices = [device for device in known if name in (device.name, _read(device / "dm/name"))]
    return devices


def _btrfs_directory(devices: list[Path]) -> str:
    pools = _entries(_SYS / "fs/btrfs") if devices else []
    matching = (pool for pool in pools if lookup.exists(pool / "devices" / devices[0].name))
    return str(next(matching, ""))


def _disks(devices: list[Path]) -> tuple[str, ...]:
    disks = {disk for device in devices for disk in _disks_below(device)}
    return tuple(sorted(disks))


def _disks_below(device: Path) -> set[str]:
    """Follow a partition to its disk, and LVM, LUKS or md to the devices that it consists of."""
    device = device.resolve()
    if lookup.exists(device / "partition"):
        return _disks_below(device.parent)
    parts = _entries(device / "slaves")
    return {disk for part in parts for disk in _disks_below(part)} or {device.name}


def _is_rotational(disks: tuple[str, ...]) -> bool | None:
    """Whether one of the disks is a hard disk. None if unknown, as for a virtual disk."""
    flags = {
        ""
        if disk.startswith(_VIRTUAL_DISKS)
        else _read(_SYS / "class/block" / disk / "queue/rotational")
        for disk in disks
    }
    if "1" in flags:
        return True
    return False if flags == {"0"} else None


def request_count(disks: tuple[str, ...]) -> int | None:
    """Count the finished reads and writes of ``disks``, or return None if one has no counters."""
    rows = [_read(_SYS / "class/block" / disk / "stat").split() for disk in disks]
    return sum(int(row[0]) + int(row[4]) for row in rows) if rows and all(rows) else None


def mount_id(path: str) -> str:
    """The mount id of ``path``, from proc_pid_fdinfo(5), or "" without /proc. Raises: OSError."""
    if sys.platform != "linux":
        return ""
    descriptor = os.open(path, os.O_PATH)
    try:
        rows = _rows(Path(f"/proc/self/fdinfo/{descriptor}"))
        return next((row[1] for row in rows if row[0] == "mnt_id:"), "")
    finally:
        os.close(descriptor)


def unmounted_parent(path: str, fstab: str = "/etc/fstab") -> str | None:
    """Return a mount point at or above ``path`` that fstab(5) lists and that is not mounted."""
    own = Path(os.path.realpath(path))
    mounted = _mount_points()
    listed = {os.path.normpath(_unescape(row[1])) for row in _rows(Path(fstab))}
    # Mounted entries are not resolved, because another drive may hang.
    points = {os.path.realpath(point) for point in listed - mounted if point.startswith("/")}
    return min((point for point in points - mounted if own.is_relative_to(point)), default=None)


def missing_mount(path: str) -> str:
    """Return "is not mounted, ..." if ``path`` is below an unmounted entry of fstab, or ""."""
    point = unmounted_parent(path)
    return f"is not mounted, though /etc/fstab lists {printable(point)}" if point else ""


def is_mounted(path: str) -> bool:
    """Unlike ``os.path.ismount``, this also sees a bind mount from the same file system."""
    return os.path.ismount(path) or path in _mount_points()


def mount_point_of(path: str) -> str:
    """Return the mount point of the file system that holds ``path``."""
    real = Path(os.path.realpath(path))
    return next(str(ancestor) for ancestor in (real, *real.parents) if is_mounted(str(ancestor)))


def existing_parent(path: str) -> str:
    while not os.path.exists(path) and path != os.path.dirname(path):
        path = os.path.dirname(path)
    return path


def _mount_points() -> set[str]:
    return {"/", *(_unescape(row[4]) for row in _rows(_MOUNTS))}


def _rows(table: Path) -> list[list[str]]:
    if sys.platform != "linux":  # The fstab of macOS would list mounts that no table confirms.
        return []
    rows = (re.findall(r"[^ \t]+", line) for line in _read(table).split("\n"))
    return [row for row in rows if len(row) > 1 and not row[0].startswith("#")]


def _unescape(text: str) -> str:
    return re.sub(r"\\([0-7]{3})", lambda escape: chr(int(escape[1], 8)), text)


def _read(file: Path) -> str:
    with suppress(OSError):  # A sandbox may hide any file, and a device may vanish at any time.
        return os.fsdecode(file.read_bytes()).strip()
    return ""


def _entries(directory: Path) -> list[Path]:
    with suppress(OSError):
        return list(directory.iterdir())
    return []
