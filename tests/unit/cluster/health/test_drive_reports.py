"""The states, findings and remedies of the drives of one machine."""

import asyncio
import io
from contextlib import nullcontext
from unittest.mock import Mock

import pytest

from sos.admin.stores.space_findings import space_findings
from sos.base.reporting.status_warnings import StatusWarning
from sos.base.reporting.telemetry import Log
from sos.cli.operations.status import show
from sos.cluster.recovery.rollback_detection import can_spare
from sos.cluster.reporting.status import _damaged_blob_warnings
from sos.status.capacity_types import BlobDisk, StorageReport
from sos.status.doctor.diagnosis import diagnose
from sos.status.drive_types import DriveStatus
from sos.status.drives import with_drives
from sos.status.status_types import (
    ResyncProgress,
    UnformedStatus,
    parse_status,
    to_document,
)
from tests.support.samples.drive_status import DOWN, GIB, REBUILDING, drive_status

FAILURES = (
    "absent",
    "not_mounted",
    "read_only",
    "io_errors",
    "hung",
    "foreign",
    "omitted",
    "failed",
)


@pytest.mark.parametrize("state", FAILURES)
def test_one_failed_drive_is_one_finding_with_its_path(state, capsys):
    status = drive_status({"d2": {"state": state, "reason": "is [bad]"}}, {"d2": DOWN})
    (finding,) = diagnose(status)
    assert finding.what == "/mnt/disk1 (/dev/sdb) is [bad]"
    assert ("sos disk retire /mnt/disk1" if state == "omitted" else "empty drive") in finding.do
    show(status)
    shown = capsys.readouterr().out
    assert ": ".join(map(str.strip, shown.splitlines()[1:3])) == f"at risk: {status['advice']}"
    assert not [word for word in ("127.0.0.1", "d2", "node", "member") if word in shown]


@pytest.mark.parametrize("state", FAILURES)
@pytest.mark.parametrize(
    ("rows", "unreachable"),
    [
        ({"d2": DOWN}, 7),
        ({"d2": DOWN}, None),
        ({"d2": DOWN, "d3": DOWN}, 0),
        ({"d3": REBUILDING}, 0),
    ],
    ids=["blobs", "not counted", "no majority", "still counted as a holder"],
)
def test_needed_drive_is_never_offered_for_replacement(state, rows, unreachable):
    findings = diagnose(drive_status({"d2": {"state": state}}, rows, unreachable_blobs=unreachable))
    assert findings[0].runbook.value == "drive-is-needed"
    assert not [one for one in findings if "empty" in one.do or "retire" in one.do]


def test_mistaken_replacement_asks_for_the_old_drive():
    status = drive_status({"d2": {"state": "waiting"}}, {"d2": DOWN}, unreachable_blobs=7)
    assert "put back the drive that was at /mnt/disk1" in status["advice"]


def diagnose_unformed(third):
    drives = [DriveStatus(name=name, path=f"/{name}", state="waiting") for name in ("d1", "d2")]
    drives.append(DriveStatus(name="d3", path="/d3", **third))
    return diagnose(to_document(with_drives(UnformedStatus(node="d1@1"), drives)))


@pytest.mark.parametrize("state", ["waiting", "starting"])
def test_first_start_is_one_finding_that_blames_no_drive(state):
    (finding,) = diagnose_unformed({"state": state})
    assert finding.what == "the store is starting, and does not serve requests yet"


@pytest.mark.parametrize("third", [{"state": "absent"}, {"state": "waiting", "remedy": "act"}])
def test_only_the_drive_that_needs_an_operator_is_called_broken(third):
    findings = diagnose_unformed(third)
    broken = [finding for finding in findings if finding.severity.value == "broken"]
    assert [finding.what.split()[0] for finding in broken] == ["/d3"]


def diagnose_without_majority(state, **fields):
    names = ["d2", "d3"]
    seen = {name: {"state": state} for name in names}
    fields |= {"ready": False, "leader": None, "quorum_impossible": names}
    return diagnose(drive_status(seen, dict.fromkeys(names, DOWN), **fields))


@pytest.mark.parametrize(("state", "applied_index"), [("waiting", 1), ("starting", 90)])
def test_drive_that_starts_first_does_not_advise_a_recovery(state, applied_index):
    (finding,) = diagnose_without_majority(state, applied_index=applied_index)
    assert "the store is starting" in finding.what


@pytest.mark.parametrize("fields", [{"applied_index": 90}, {"without_data": {"d2": "empty"}}])
def test_emptied_majority_is_not_taken_for_a_first_start(fields):
    assert "put back" in diagnose_without_majority("waiting", **fields)[0].do


def test_starting_drive_is_not_blamed_for_an_election():
    status = drive_status({"d2": {"state": "starting"}}, {"d2": DOWN}, ready=False, leader=None)
    broken = [finding.what for finding in diagnose(status) if finding.severity.value == "broken"]
    assert broken == ["there is no leader"]


def test_rebuild_is_one_finding_with_its_progress():
    (finding,) = diagnose(drive_status({}, {"d2": REBUILDING}))
    assert finding.what == "/mnt/disk1 (/dev/sdb) is being rebuilt (25% done)"


@pytest.mark.parametrize(
    ("bytes_s", "text"), [(1 << 20, "25% done, 1.0 MiB/s, about 51 min left"), (0, "25% done")]
)
def test_rebuild_shows_its_rate_and_remaining_time_while_data_arrives(bytes_s, text):
    row = REBUILDING | {"resync": ResyncProgress(blobs_total=9, bytes_s=bytes_s)}
    assert drive_status({}, {"d2": row})["drives"][1]["reason"] == f"is being rebuilt ({text})"


def test_progress_is_not_zero_while_the_replicas_of_a_drive_are_uncounted():
    """After a power cut, a drive that lacks one blob must not look like an empty drive."""
    row = {"in_sync": False, "replica_bytes": None, "bytes_missing": 300 << 10}
    drive = drive_status({}, {"d2": row})["drives"][1]
    assert drive["reason"] == "is being rebuilt (300.0 KiB left)"
    assert drive["rebuilt_percent"] is None


def test_retired_drive_is_a_note_until_it_is_left_out():
    (finding,) = diagnose(drive_status({"d4": {"state": "absent"}}, {}, retired=["d4"]))
    assert (finding.severity.value, finding.do) == (
        "note",
        "leave /mnt/disk3 out at the next start",
    )
    assert not diagnose(drive_status({"d4": {"state": "omitted"}}, {}, retired=["d4"]))


def test_failure_does_not_hide_that_another_drive_is_full():
    status = drive_status({"d2": {"state": "absent"}}, {"d2": DOWN, "d3": {"disk_full": True}})
    assert [one.what.split()[0] for one in diagnose(status)] == ["/mnt/disk2", "/mnt/disk1"]


@pytest.mark.parametrize("scheme", ["2+1", "3+1"])
def test_cluster_is_offered_a_removal_only_if_the_scheme_allows_it(scheme):
    status = drive_status({}, {"d2": DOWN | {"out": True}}) | {"drives": []}
    status["replication"]["erasure"] = scheme
    assert ("sos member remove" in diagnose(status)[0].do) == (scheme == "2+1")


def test_rebuild_after_a_rollback_does_not_wait_for_fragments():
    rows = {"d1": {"disk_old": True}, "d2": {"in_sync": False, "awaits_fragments": True}}
    assert can_spare("d1", parse_status(drive_status({}, rows)).members)


@pytest.mark.parametrize(
    ("log_format", "is_shown"), [("auto", False), ("json", True), ("text", True)]
)
def test_only_a_terminal_without_a_chosen_format_hides_routine_events(log_format, is_shown):
    terminal = io.StringIO()
    terminal.isatty = lambda: True
    log = Log(stream=terminal)
    log.set_format(log_format, routine=["core.ready"])
    log.info("core.ready")
    assert ("core.ready" in terminal.getvalue()) == is_shown


@pytest.mark.parametrize(("path", "state"), [("/mnt/hdd", "ok"), ("/mnt/disk0/blobs", "io_errors")])
def test_failed_blob_disk_of_a_grown_node_is_not_blamed_on_its_drive(path, state):
    storage = StorageReport(disks=[BlobDisk(path=path, state="failed")])
    status = drive_status({}, {"d1": {"storage": storage}})
    assert status["drives"][0]["state"] == state
    assert any(path.removesuffix("/blobs") in one.what for one in diagnose(status))


def test_notes_on_space_name_a_drive_by_its_path():
    disk = BlobDisk(path="/mnt/disk1/blobs", total_bytes=8 * GIB, used_bytes=8 * GIB)
    storage = StorageReport(disks=[disk], catalog_bytes=GIB, is_drive=True)
    status = parse_status(drive_status({}, {"d2": {"storage": storage, "replica_bytes": 0}}))
    view = Mock(buckets=lambda **_: [], hold_index=lambda: None)
    files, catalog = asyncio.run(space_findings(lambda: nullcontext(view), status.members))
    assert "file system of /mnt/disk1:" in files.what
    assert "journal of /mnt/disk1," in catalog.what
    assert "minio" not in files.do

    files, _ = asyncio.run(
        space_findings(lambda: nullcontext(view), status.members, is_converted=True)
    )
    assert "sos minio cleanup" in files.do


def test_advice_for_a_full_store_and_for_lost_blobs_is_about_drives():
    full = {name: {"disk_low": True} for name in ("d1", "d2", "d3", "d4")}
    assert "add a drive" in diagnose(drive_status({}, full))[0].do
    member = Mock(drives=lambda: [DriveStatus(name="d1", path="/mnt/disk0")])
    member.replication.scrubs.damaged_blobs = 1
    (advice,) = _damaged_blob_warnings(member)
    assert "put back" in advice
    assert "sos member add" not in advice


def test_quoted_error_stays_as_it_is():
    disk = BlobDisk(path="/mnt/my node", state="failed", error="no device node for d2")
    (finding,) = [
        finding
        for finding in diagnose(drive_status({}, {"d1": {"storage": StorageReport(disks=[disk])}}))
        if "device" in finding.what
    ]
    assert finding.what == "the disk /mnt/my node of /mnt/disk0 has failed: no device node for d2"


def test_warning_that_names_a_member_comes_with_its_path():
    (finding,) = diagnose(
        drive_status({}, {}, coded_warnings=[StatusWarning("other", "the resync of d2 has failed")])
    )
    assert "d2 is /mnt/disk1" in finding.do


def test_start_is_recognized_whatever_the_wording_of_the_remedy():
    drives = [DriveStatus(name="d1", path="/d1", state="starting")]
    status = to_document(with_drives(UnformedStatus(node="d1@1"), drives))
    status["drives"][0]["remedy"] = "be patient"
    assert "the store is starting" in diagnose(status)[0].what
