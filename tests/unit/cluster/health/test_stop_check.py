"""Whether a member may stop."""

import pytest
from msgspec.structs import replace

from sos.cluster.health.capacity_types import FailureTolerance, ReplicationStatus
from sos.cluster.health.status_types import ClusterStatus, MemberStatus
from sos.cluster.health.stop_check import reasons_not_to_stop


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
