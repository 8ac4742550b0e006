"""Whether a member may stop."""

import pytest
from msgspec.structs import replace

from sos.status.capacity_types import FailureTolerance, ReplicationStatus
from sos.status.status_types import ClusterStatus, MemberStatus
from sos.status.stop_check import reasons_not_to_stop


def reasons(name, third, **changes):
    """Ask about a cluster of three, in which ``third`` changes the row of n3."""
    rows = [MemberStatus(name=f"n{n}", voter=True, reachable=True, in_sync=True) for n in "123"]
    status = ClusterStatus(
        cluster_id="00",
        node="n1@0",
        ready=True,
        members=[*rows[:2], replace(rows[2], **third)],
        replication=ReplicationStatus(write_quorum=2),
        tolerance=FailureTolerance(blobs=1, catalog=1),
    )
    return reasons_not_to_stop(replace(status, **changes), name)


@pytest.mark.parametrize("third", [{}, {"reachable": False}, {"in_sync": False}])
def test_member_may_stop_if_the_others_suffice(third):
    assert reasons("n3", third) == []


@pytest.mark.parametrize(
    ("third", "changes", "expected"),
    [
        ({"reachable": False}, {}, "too few voters"),
        ({"in_sync": False}, {}, "too few voters"),
        ({"disk_old": True}, {}, "too few voters"),
        ({"voter": False, "role": "storage"}, {}, "too few voters"),
        ({"disk_low": True}, {}, "an upload needs 2"),
        ({"leaving": True}, {}, "an upload needs 2"),
        ({}, {"tolerance": FailureTolerance(blobs=0, catalog=1)}, "no second reachable replica"),
        ({}, {"tolerance": FailureTolerance(catalog=1)}, "not finished counting"),
        ({}, {"tolerance": None}, "no replica counts"),
        ({}, {"ready": False}, "cannot tell"),
    ],
)
def test_needed_member_must_not_stop(third, changes, expected):
    assert expected in reasons("n1", third, **changes)[0]


def test_member_with_a_stalled_disk_is_no_spare():
    third = {"disk_stalled": True}
    assert reasons("n1", third)[-1] == "there is no evidence that the disks of n3 work"
    assert reasons("n3", third) == []


@pytest.mark.parametrize("third", [{"sync_ms": 3000.0}, {"sync_ms": 9000.0, "disk_stalled": False}])
def test_member_with_a_slow_disk_is_a_spare(third):
    assert reasons("n1", third) == []


@pytest.mark.parametrize(("replicas", "may_stop"), [(2, False), (3, True)])
def test_replicas_of_a_member_without_a_test_write_do_not_count(replicas, may_stop):
    status = ClusterStatus(
        cluster_id="00",
        node="n1@0",
        ready=True,
        members=[
            MemberStatus(name=f"n{number}", voter=True, reachable=True, in_sync=True)
            for number in range(1, 6)
        ],
        replication=ReplicationStatus(write_quorum=2, fewest_replicas=replicas),
        tolerance=FailureTolerance(blobs=replicas - 1, catalog=2),
    )

    assert not reasons_not_to_stop(status, "n1")
    assert (not reasons_not_to_stop(status, "n1", unproven=["n5"])) is may_stop


HUNG = {"reachable": False, "in_sync": False, "disk_stalled": True}


@pytest.mark.parametrize(("replicas", "may_stop"), [(0, False), (1, True), (2, True)])
def test_hung_member_may_stop_if_the_others_have_the_data(replicas, may_stop):
    """The leader's count leaves out the replicas of a hung member."""
    replication = ReplicationStatus(write_quorum=2, fewest_replicas=replicas)
    tolerance = FailureTolerance(blobs=max(replicas - 1, 0), catalog=0)

    assert (not reasons("n3", HUNG, replication=replication, tolerance=tolerance)) is may_stop


@pytest.mark.parametrize(("third", "may_stop"), [(HUNG, False), ({"reachable": False}, True)])
def test_only_a_disconnected_member_may_stop_without_a_majority_of_others(third, may_stop):
    rows = [
        MemberStatus(name="n1", voter=True, reachable=True, in_sync=True),
        MemberStatus(name="n2", voter=True, **HUNG),
        MemberStatus(name="n3", voter=True, **third),
    ]

    assert (not reasons("n3", {}, members=rows)) is may_stop
