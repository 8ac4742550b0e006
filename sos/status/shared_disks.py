"""Finds the drives of one machine that fail together or use the same space. Pure.

Disk names and pool numbers mean nothing across machines, so other members never share any.
"""

from collections import defaultdict
from collections.abc import Iterable, Mapping, Sequence

from sos.base.reporting.status_warnings import StatusWarning, WarningCode, coded
from sos.status.capacity_types import BlobDisk
from sos.status.drive_types import DriveStatus
from sos.status.status_types import MemberStatus


def _drives(members: Iterable[MemberStatus]) -> dict[str, BlobDisk]:
    return {row.name: row.disks[0] for row in members if row.storage and row.storage.is_drive}


def _failure_groups(disks_by_user: Mapping[str, Iterable[str]]) -> dict[frozenset[str], list[str]]:
    """Map each group of users that one failure can take down to the disks that can cause it."""
    users: defaultdict[str, set[str]] = defaultdict(set)
    for user, disks in disks_by_user.items():
        for disk in disks:
            users[disk].add(user)
    groups: defaultdict[frozenset[str], list[str]] = defaultdict(list)
    for disk, group in sorted(users.items()):
        if not any(group < other for other in users.values()):
            groups[frozenset(group)].append(disk)
    return groups


def members_per_disk(members: Sequence[MemberStatus]) -> list[int]:
    """Return how many of ``members`` each shared disk holds, the largest number first."""
    disks = {name: drive.physical_disks for name, drive in _drives(members).items()}
    return sorted((len(group) for group in _failure_groups(disks) if len(group) > 1), reverse=True)


def drives_on_unknown_disks(members: Sequence[MemberStatus]) -> list[str]:
    """Return the drives that may share a disk undetectably, like exports of one file server."""
    return [name for name, drive in _drives(members).items() if drive.has_unknown_disks]


def describe_sharing(disks_by_path: Mapping[str, Iterable[str]]) -> list[str]:
    return [
        f"{', '.join(sorted(paths))} share a disk ({', '.join(disks)}), so one failure can lose "
        "all of them"
        for paths, disks in _failure_groups(disks_by_path).items()
        if len(paths) > 1
    ]


def shared_disk_warnings(
    members: Sequence[MemberStatus], seen: Iterable[DriveStatus] = ()
) -> list[StatusWarning]:
    drives = _drives(row for row in members if row.storage and not row.storage.allows_shared_disks)
    disks = {drive.path.removesuffix("/blobs"): drive.physical_disks for drive in drives.values()}
    given = {drive.inner_store: drive.path for drive in seen}
    disks = {given.get(path, path): names for path, names in disks.items()}
    return coded(WarningCode.DRIVES_SHARE_DISK, describe_sharing(disks))


def room_by_member(members: Sequence[MemberStatus]) -> dict[str, int]:
    """Return the room of each member that reports it. The drives of a pool divide its room."""
    rooms = {row.name: row.storage.room_bytes for row in members if row.storage}
    pools: defaultdict[int | str, list[str]] = defaultdict(list)
    for name, drive in _drives(members).items():
        pools[drive.device or name].append(name)
    for names in pools.values():
        share = max(rooms[name] for name in names) // len(names)
        rooms |= {name: min(rooms[name], share) for name in names}  # A quota may allow less.
    return rooms
