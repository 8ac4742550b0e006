"""The word of health and the usable space in `sos status`."""

import pytest
from msgspec.structs import replace

from sos.cluster.health.status_types import ClusterStatus, MemberStatus
from sos.cluster.health.summary import health_of, usable_bytes

GOOD = MemberStatus(name="n1", reachable=True, in_sync=True, free_bytes=500)


@pytest.mark.parametrize(
    ("row", "cluster", "expected"),
    [
        ({}, {}, "healthy"),
        ({"reachable": False}, {}, "degraded"),
        ({"in_sync": False}, {}, "degraded"),
        ({"disk_low": True}, {}, "degraded"),
        ({}, {"damaged_blobs": 1}, "degraded"),
        ({}, {"warnings": ["the certificate ends"]}, "degraded"),
        ({}, {"ready": False}, "unavailable"),
    ],
)
def test_health(row, cluster, expected):
    members = [GOOD, replace(GOOD, **row)]
    status = ClusterStatus(cluster_id="00", node="n1@0", ready=True, members=members)
    assert health_of(replace(status, **cluster)) == expected


def test_fullest_member_decides_the_usable_space():
    members = [GOOD, replace(GOOD, free_bytes=300), replace(GOOD, free_bytes=None)]
    assert usable_bytes(members, reserve_bytes=100) == 200
    assert usable_bytes(members, reserve_bytes=400) == 0
    assert usable_bytes([], reserve_bytes=100) is None
