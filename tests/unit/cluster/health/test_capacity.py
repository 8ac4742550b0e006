"""Raw and usable capacity, balance, and the failures that the data survives."""

import pytest
from hypothesis import given
from hypothesis import strategies as st
from msgspec.structs import replace

from sos.status.capacity import balance_ratios, fitting_bytes, raw_space, usable_bytes
from sos.status.capacity_types import (
    BlobDisk,
    FailureTolerance,
    ReplicationStatus,
    StorageReport,
)
from sos.status.status_types import MemberStatus
from sos.status.tolerance import failure_tolerance


def row(name, room=100, *, disks=None, **changes):
    disks = disks or [BlobDisk(path="/a", total_bytes=room, free_bytes=room + 5, reserve_bytes=5)]
    storage = StorageReport(disks=disks, capacity_bytes=room)
    member = MemberStatus(name=name, voter=True, reachable=True, blobs_missing=0, storage=storage)
    return replace(member, **changes)


@pytest.mark.parametrize(
    ("zones", "replicas", "expected"),
    [
        ([[100]] * 3, 3, 100),
        ([[100]] * 6, 3, 200),
        ([[100], [100], [100], [1000]], 3, 150),  # The large node holds one replica of each blob.
        ([[100, 100], [100, 100], [50]], 3, 50),  # The smallest of three zones is the limit.
        ([[100] * 3, [100] * 3], 3, 200),
        ([[100] * 5, [30]], 3, 30),  # Each of two zones holds at least one replica.
        ([[100], [70]], 3, 70),
        ([[100], [0], [70]], 1, 170),
    ],
)
def test_usable_space_follows_replicas_nodes_and_zones(zones, replicas, expected):
    assert fitting_bytes(zones, replicas) == expected


@given(
    st.lists(st.lists(st.integers(0, 20), min_size=1, max_size=3), min_size=1), st.integers(1, 5)
)
def test_usable_space_is_what_the_best_placement_stores(zones, replicas):
    """With a zone for each replica, it is best to fill the zones with the most room first."""
    replicas = min(replicas, len(zones))
    rooms, stored = sorted(map(sum, zones)), 0
    while rooms[-replicas]:
        rooms = sorted([*rooms[:-replicas], *(room - 1 for room in rooms[-replicas:])])
        stored += 1
    assert fitting_bytes(zones, replicas) == stored


def test_fullest_member_decides_under_full_replication():
    released = MemberStatus(name="n1", free_bytes=500)
    members = [released, replace(released, free_bytes=300), replace(released, free_bytes=None)]
    assert usable_bytes(members, reserve_bytes=100) == 200
    assert usable_bytes(members, reserve_bytes=400) == 0
    assert usable_bytes([], reserve_bytes=100) is None


def test_learners_and_leaving_or_unreachable_members_add_no_usable_space():
    members = [
        row("n1"),
        row("n2", voter=False, role="storage"),
        row("n3", voter=False, role="learner"),
        row("n4", leaving=True),
        row("n5", reachable=False, storage=None),
    ]
    assert usable_bytes(members, reserve_bytes=0, replicas=1) == 200


def test_shared_file_system_counts_once_and_a_failed_disk_not_at_all():
    disk = BlobDisk(path="/a", total_bytes=100, used_bytes=40, free_bytes=60, device=1)
    disks = [disk, replace(disk, path="/b"), replace(disk, path="/c", device=2, state="failed")]
    members = [row("n1", disks=disks)]
    assert raw_space(members) == (100, 40)
    assert usable_bytes(members, reserve_bytes=0) == 60
    assert raw_space([*members, row("n2", storage=None)]) == (None, None)


def test_balance_is_relative_to_capacity():
    members = [row("n1", 100, replica_bytes=30), row("n2", 300, replica_bytes=50)]
    assert balance_ratios(members) == pytest.approx({"n1": 1.5, "n2": 5 / 6})
    assert balance_ratios([row("n1", replica_bytes=0)]) == {}


@pytest.mark.parametrize(
    ("zones", "first", "fewest", "expected"),
    [
        ("abc", {}, (3, 3), (2, 1, 1)),
        ("aab", {}, (3, 2), (2, 1, 0)),
        ("aabbc", {}, (3, 3), (2, 2, 1)),
        ("abcde", {}, (2, 1), (1, 2, 0)),
        ("abcde", {"reachable": False}, (2, 2), (1, 1, 1)),
        ("abc", {"disk_full": True}, (0, 0), (0, 0, 0)),
        ("abcde", {"voter": False, "role": "storage"}, (None, None), (None, 1, None)),
    ],
)
def test_failure_tolerance(zones, first, fewest, expected):
    members = [row(f"n{number}", zone=zone) for number, zone in enumerate(zones)]
    members[0] = replace(members[0], **first)
    counts = ReplicationStatus(replicas=3, fewest_replicas=fewest[0], fewest_zones=fewest[1])
    found = failure_tolerance(members, counts)
    assert (found.blobs, found.catalog, found.zones) == expected


def test_tolerance_is_stated_by_its_weakest_part():
    assert FailureTolerance(blobs=2, catalog=1, zones=0).describe() == (
        "the data survives 1 further node failure; zones that may fail: 0"
    )
