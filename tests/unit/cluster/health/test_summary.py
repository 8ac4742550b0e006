"""The word of health in `sos status`."""

import pytest
from msgspec.structs import replace

from sos.status.status_types import ClusterStatus, MemberStatus
from sos.status.summary import health_of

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


@pytest.mark.parametrize(("blobs", "expected"), [(0, "healthy"), (1, "degraded")])
def test_single_node_with_blobs_waits_for_its_comparison(blobs, expected):
    members = [replace(GOOD, in_sync=False)]
    status = ClusterStatus(cluster_id="00", node="n1@0", ready=True, members=members, blobs=blobs)
    assert health_of(status) == expected
