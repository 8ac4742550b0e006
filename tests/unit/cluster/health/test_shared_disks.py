"""Capacity and tolerance of drives that share pools or disks."""

from itertools import combinations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from sos.shared.redundancy import Scheme
from sos.status.capacity import raw_space, usable_bytes
from sos.status.capacity_types import BlobDisk, ReplicationStatus, StorageReport
from sos.status.shared_disks import shared_disk_warnings
from sos.status.status_types import MemberStatus
from sos.status.tolerance import failure_tolerance, survives_disk_loss


def drives(layout, *, pool=None, is_drive=True, **flags):
    """Each word of ``layout`` is a drive, and each letter one of its disks."""
    rows = []
    for number, disks in enumerate(layout.split(), 1):
        blobs = BlobDisk(
            path=f"/m{number}/blobs",
            total_bytes=1000,
            free_bytes=900,
            device=pool or number,
            physical_disks=tuple(disks),
            has_unknown_disks=disks == "?",
        )
        storage = StorageReport(disks=[blobs], is_drive=is_drive, **flags)
        rows.append(MemberStatus(name=f"d{number}", voter=True, reachable=True, storage=storage))
    return rows


@pytest.mark.parametrize(
    ("layout", "fewest", "expected"),
    [
        ("a b c", 2, (1, 1, True)),
        ("a a a", 3, (0, 0, False)),
        ("a a b", 3, (1, 0, False)),
        ("a a b c d", 2, (0, 1, False)),
        ("a a b c d", 3, (1, 1, True)),
        ("ab bc d", 2, (0, 0, False)),
        ("ab cd", 2, (1, 0, True)),
    ],
)
def test_failures_are_counted_by_disk_even_if_sharing_is_allowed(layout, fewest, expected):
    rows = drives(layout, allows_shared_disks=True)
    replication = ReplicationStatus(fewest_replicas=fewest)

    tolerance = failure_tolerance(rows, replication)

    assert (tolerance.blobs, tolerance.catalog, survives_disk_loss(rows, replication)) == expected
    assert shared_disk_warnings(rows) == []


@given(st.lists(st.text("abcdefg", min_size=1, max_size=2), min_size=4, max_size=7))
def test_no_tolerated_set_of_disks_takes_all_replicas(words):
    tolerance = failure_tolerance(drives(" ".join(words)), ReplicationStatus(fewest_replicas=4))

    for failed in combinations("abcdefg", tolerance.blobs):
        assert sum(not set(word).isdisjoint(failed) for word in words) < 4


def test_pool_counts_once_and_gets_one_warning():
    rows = drives("ab ab ab", pool=7)

    assert raw_space(rows)[0] == 1000
    assert usable_bytes(rows, reserve_bytes=0, replicas=3, scheme=Scheme(2, 1)) == 600
    assert usable_bytes(rows, reserve_bytes=0) == 300
    (warning,) = shared_disk_warnings(rows)
    assert warning.text.startswith("/m1, /m2, /m3 share a disk (a, b)")


def test_equal_names_on_different_machines_are_different_disks():
    rows = drives("a a a", pool=7, is_drive=False)

    assert (raw_space(rows)[0], usable_bytes(rows, reserve_bytes=0)) == (3000, 900)
    assert survives_disk_loss(rows, ReplicationStatus(fewest_replicas=2))
    assert shared_disk_warnings(rows) == []


def test_no_space_is_promised_while_too_few_drives_work_to_store_a_blob():
    rows = [*drives("a", pool=7), *(MemberStatus(name=name, voter=True) for name in ("d2", "d3"))]

    assert usable_bytes(rows, reserve_bytes=0, replicas=3, scheme=Scheme(2, 1)) is None
    assert usable_bytes(rows[:2], reserve_bytes=0) is None
    assert usable_bytes(rows[:1], reserve_bytes=0) == 900


@pytest.mark.parametrize(("layout", "survives"), [("a b ?", None), ("? ? a", False)])
def test_unknown_disks_do_not_count_as_independent(layout, survives):
    assert survives_disk_loss(drives(layout), ReplicationStatus(fewest_replicas=2)) is survives
