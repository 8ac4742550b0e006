"""Computes a cluster's raw and usable capacity, and its balance, from the member rows. Pure."""

from collections import defaultdict
from collections.abc import Mapping, Sequence

from sos.shared.redundancy import Scheme
from sos.status.capacity_types import BlobDisk
from sos.status.shared_disks import room_by_member
from sos.status.status_types import MemberStatus


def raw_space(members: Sequence[MemberStatus]) -> tuple[int, int] | tuple[None, None]:
    """Return the size and the used bytes of the reachable members' disks that accept blobs.

    Both are None while a reachable member has not reported its disks.
    """
    pools: dict[tuple[str, int | str], BlobDisk] = {}
    for row in members:
        if row.is_listed and row.reachable:
            if row.storage is None:
                return None, None
            machine = "" if row.storage.is_drive else row.name
            pools |= {
                (machine, disk.device or disk.path): disk for disk in row.storage.file_systems
            }
    if not (disks := pools.values()):
        return None, None
    return sum(disk.total_bytes for disk in disks), sum(disk.used_bytes for disk in disks)


def usable_bytes(
    members: Sequence[MemberStatus],
    *,
    reserve_bytes: int,
    replicas: int | None = None,
    scheme: Scheme | None = None,
) -> int | None:
    """Return how many more bytes of blobs fit, or None if too few members report free space.

    ``replicas`` is None under full replication, where the fullest member decides.
    ``reserve_bytes`` applies to the members that do not report their own reserve. With a
    ``scheme`` and enough members for it, the result is for blobs that will be encoded.
    """
    zones: defaultdict[str, list[int]] = defaultdict(list)
    if replicas or scheme:
        members = [row for row in members if row.is_listed and not row.leaving]
    reported = room_by_member(members)
    for row in members:
        if row.name in reported:
            zones[row.failure_zone].append(reported[row.name])
        elif row.free_bytes is not None:
            zones[row.failure_zone].append(max(row.free_bytes - reserve_bytes, 0))
    if not zones or _is_last_drive(members):
        return None
    if scheme is not None and sum(map(len, zones.values())) >= scheme.total:
        return scheme.data * fitting_bytes(list(zones.values()), scheme.total)
    if replicas is None:
        return min(min(rooms) for rooms in zones.values())
    return fitting_bytes(list(zones.values()), replicas)


def _is_last_drive(members: Sequence[MemberStatus]) -> bool:
    """Whether only one of several drives reports its space. It cannot store anything alone."""
    reports = [row.storage for row in members if row.is_listed]
    return (
        len(reports) > 1 and sum(report is not None and report.is_drive for report in reports) == 1
    )


def fitting_bytes(zones: Sequence[Sequence[int]], replicas: int) -> int:
    """Return how much data fits, given the room of each node in each zone.

    A node holds at most one replica of a blob, and every zone gets a replica before any zone gets
    another, as in ``sos.catalog.placement``. With fewer nodes than ``replicas``, each holds one.
    """
    replicas = min(replicas, sum(map(len, zones)))
    rounds = 1
    while sum(min(len(rooms), rounds) for rooms in zones) < replicas:
        rounds += 1

    def fits(size_bytes: int) -> bool:
        total = 0
        for rooms in zones:
            room = sum(min(node_room, size_bytes) for node_room in rooms)
            if room < min(len(rooms), rounds - 1) * size_bytes:
                return False
            total += min(room, rounds * size_bytes)
        return total >= replicas * size_bytes

    low = 0
    high = sum(map(sum, zones))
    while low < high:
        middle = (low + high + 1) // 2
        low, high = (middle, high) if fits(middle) else (low, middle - 1)
    return low


def fill_levels(members: Sequence[MemberStatus]) -> Mapping[str, float]:
    """Return the share of its capacity that each member's replicas take, by name."""
    return {name: stored / capacity for name, (stored, capacity) in _loads(members).items()}


def balance_ratios(members: Sequence[MemberStatus]) -> Mapping[str, float]:
    """Return each member's replica bytes divided by its share by capacity. 1 is in balance."""
    loads = _loads(members)
    stored = sum(stored for stored, _ in loads.values())
    if not stored:
        return {}
    mean = stored / sum(capacity for _, capacity in loads.values())
    return {name: level / mean for name, level in fill_levels(members).items()}


def _loads(members: Sequence[MemberStatus]) -> dict[str, tuple[int, int]]:
    return {
        row.name: (row.replica_bytes, row.storage.capacity_bytes)
        for row in members
        if row.is_listed
        and not row.leaving
        and row.replica_bytes is not None
        and row.storage is not None
        and row.storage.capacity_bytes
    }
