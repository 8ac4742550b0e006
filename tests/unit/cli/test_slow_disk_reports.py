"""What `sos status` and `sos doctor` say about a slow or sleeping disk."""

import re

import msgspec
import pytest

from sos.cli.operations.drive_table import drive_table
from sos.cluster.health.leader_transfer import DiskReport
from sos.cluster.reporting.member_status import _sync_ms
from sos.status.capacity_types import BlobDisk, StorageReport
from sos.status.doctor.diagnosis import diagnose
from sos.status.drive_types import DriveStatus
from tests.support.samples.drive_status import drive_status


def test_lagging_drive_is_catching_up_and_keeps_its_json_state():
    status = drive_status({}, {"d1": {"in_sync": False, "sync_ms": 600.0}})

    table = drive_table(msgspec.convert(status["drives"], list[DriveStatus]))

    _, *rows = (re.split(" {2,}", line) for line in table.lines(140))
    assert [cells[2] for cells in rows] == ["catching up", "ok", "ok", "ok"]
    assert status["drives"][0]["state"] == "starting"


@pytest.mark.parametrize("layout", ["drives", "one node", "cluster"])
def test_only_a_cluster_is_advised_to_move_clients(layout):
    status = drive_status({}, {"d1": {"sync_ms": 600.0}})
    if layout != "drives":
        status["drives"] = []
    if layout == "one node":
        del status["members"][1:]

    (slow,) = (finding for finding in diagnose(status) if "slow disk" in finding.what)

    assert ("its own clients" in slow.what) == (layout == "cluster")
    assert ("send clients" in slow.do) == (layout == "cluster")


@pytest.mark.parametrize(
    ("checked_at_ms", "unfinished_s", "sync_ms"), [(1, 10, None), (1, 40, 40e3), (None, 10, 10e3)]
)
def test_spin_up_is_not_a_slow_sync(checked_at_ms, unfinished_s, sync_ms):
    disk = DiskReport(sync_s=None, is_full=False, unfinished_s=unfinished_s)
    storage = StorageReport(disks=[BlobDisk(path="/data", checked_at_ms=checked_at_ms)])

    assert _sync_ms(disk, storage) == sync_ms
