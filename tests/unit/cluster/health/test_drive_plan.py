"""The plans for growing and shrinking a store on several drives."""

import pytest
from msgspec.structs import replace

from sos.base.errors import Conflict
from sos.node.drives.growth import lacking_bytes
from sos.status.capacity_types import BlobDisk, ReplicationStatus, StorageReport
from sos.status.drive_plan import growth_note
from sos.status.drive_types import DriveStatus
from sos.status.retirement import plan_retirement
from sos.status.status_types import ClusterStatus, MemberStatus


def store(roles, erasure, free=1000):
    """V is a voter and S a storage drive, in lower case if dead. 300 bytes are encoded."""
    members = [
        MemberStatus(
            name=f"d{number}",
            voter=role in "Vv",
            role="voter" if role in "Vv" else "storage",
            reachable=role.isupper(),
            replica_bytes=450 // len(roles),
            storage=StorageReport(disks=[BlobDisk(path="/", free_bytes=free)]),
        )
        for number, role in enumerate(roles, 1)
    ]
    return ClusterStatus(
        cluster_id="c",
        node="d1@1",
        members=members,
        drives=[
            DriveStatus(name=one.name, path=f"/{one.name}", state="ok" if one.reachable else "hung")
            for one in members
        ],
        replication=ReplicationStatus(
            replicas=3, erasure=erasure, encoded_bytes=300, fragment_bytes=450
        ),
        survives_disk_loss=True,
    )


@pytest.mark.parametrize(
    ("roles", "erasure", "steps", "settings"),
    [
        ("SVVV", "2+1", "", {}),
        ("VVVS", "2+1", "promote d4, demote d1", {}),
        ("VVVVSS", "2+1", "demote d1", {}),
        ("VVVVV", "3+2", "demote d1, demote d5", {"erasure": "2+1"}),
        ("SVVVV", "2+1", "demote d5", {}),
        ("VVVVVS", "4+2", "promote d6, demote d1", {"erasure": "3+2"}),
        ("vvVVV", "3+2", "demote d1, demote d2", {"erasure": "2+1"}),
        ("VVV", "2+1", "", {"replicas": 2, "erasure": "off"}),
    ],
)
def test_plan_to_retire_the_first_drive(roles, erasure, steps, settings):
    status = store(roles, erasure)
    plan = plan_retirement(status, status.members[0], None)
    assert (", ".join(map(" ".join, plan.roles)), plan.settings) == (steps, settings)


@pytest.mark.parametrize(
    ("status", "erasure", "reason"),
    [
        (store("VVV", "2+1", free=149), None, "lack 2 B"),
        (store("VVVs", "2+1"), None, "/d4 .*comes first"),
        (store("VVVS", "2+1"), "3+1", "needs 4 drives"),
        (replace(store("sVVv", "2+1"), unreachable_blobs=5), None, "cannot be converted"),
    ],
)
def test_retirement_is_refused(status, erasure, reason):
    with pytest.raises(Conflict, match=reason):
        plan_retirement(status, status.members[0], erasure)


def test_note_says_when_the_data_is_redundant_and_what_drives_allow():
    three = store("VVV", "2+1")
    assert growth_note(three).startswith("All data is redundant. 5 drives would allow any 2 ")
    assert "not redundant yet: 7" in growth_note(replace(three, blobs_at_risk=7))
    assert "redundant" not in growth_note(replace(three, survives_disk_loss=False))
    commands = "sos member promote d4 && sos member promote d5 && sos cluster set erasure 4+2"
    assert commands in growth_note(store("VVVSSS", "2+1"))
    assert "run" not in growth_note(store("VVVVVS", "3+3"))


@pytest.mark.parametrize(
    ("rooms", "lacking"),
    [([99], 1), ([50, 50], 0), ([900, 40], 10), ([40, 40, 40], 0), ([900, 900, -3], 3)],
)
def test_space_that_new_drives_lack_for_100_bytes(rooms, lacking):
    assert lacking_bytes(100, rooms) == lacking


def test_note_leads_back_from_the_settings_for_two_drives():
    shrunk = ReplicationStatus(replicas=2, erasure="off")
    commands = "`sos cluster set replicas 3 && sos cluster set erasure 2+1`"
    assert commands in growth_note(replace(store("VVV", "off"), replication=shrunk))
    assert "run" not in growth_note(replace(store("VV", "off"), replication=shrunk))
    assert "run" not in growth_note(store("VVV", "off"))
