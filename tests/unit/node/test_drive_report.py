"""What the supervisor of several drives publishes about a path."""

import mmap
import time
from copy import replace
from unittest.mock import Mock

import pytest

from sos.base.errors import EXIT_DISK, EXIT_USAGE
from sos.cluster.bootstrap.formation_rules import Phase
from sos.host.storage.volumes import Volume
from sos.node.drives.health import DriveHealth
from sos.node.drives.layout import Drive, Finding, Layout, Mount, Record, UnusableDrive, identify
from sos.node.drives.report import DriveReport
from sos.node.drives.returning import Roster, StoredNode
from sos.node.drives.supervisor import _Slot, _Supervisor
from sos.node.startup.banner import drive_range
from sos.status.drive_types import DriveState, DriveStatus

DRIVES = tuple(Drive(path=path, mount=Mount()) for path in ("/a", "/b"))
LAYOUT = Layout(store_id="s", cluster_key="", listen="", founders=2, drives=DRIVES)


def on(device):
    return Finding(volume=Volume(device=device), content="blobs", phase=Phase.FORMED)


@pytest.fixture
def failed(tmp_path, request):
    """A report in which /a has had an I/O error, and a function for what a node reads of /a.

    The optional parameter says whether the drives may sleep.
    """
    with (tmp_path / "shared").open("w+b") as file:
        file.truncate(mmap.PAGESIZE)
        report = DriveReport(DriveHealth(file.fileno()), may_sleep=getattr(request, "param", False))

        def seen():
            report.publish(LAYOUT)
            drive = DriveHealth(file.fileno()).published()[0]
            return drive.state, drive.device

        report.running("/a", on("sda"))
        report.stopped("/a", EXIT_DISK)
        yield report, seen


def test_first_cause_stays_while_restarts_fail(failed):
    report, seen = failed
    report.running("/a", on("sda"))
    assert seen() == ("io_errors", "sda")
    report.stopped("/a", EXIT_USAGE)
    assert seen() == ("io_errors", "sda")


def test_drive_that_returns_as_another_device_starts_afresh(failed):
    report, seen = failed
    report.running("/a", on("sdc"))
    assert seen() == ("starting", "sdc")


def test_drive_is_starting_for_as_long_as_its_check_progresses(failed, tmp_path, monkeypatch):
    report, seen = failed
    report.running("/a", on("sdc"))
    later = time.monotonic() + 600
    monkeypatch.setattr("sos.node.drives.report.time", Mock(monotonic=lambda: later))
    assert seen()[0] != "starting"

    with (tmp_path / "shared").open("r+b") as file:
        DriveHealth(file.fileno()).progressed_at[0] = later - 1

    assert seen()[0] == "starting"


def test_missing_drive_never_names_the_system_disk_or_a_working_drive(failed):
    report, seen = failed
    report.unusable("/a", on("root"), UnusableDrive("is empty", DriveState.NOT_MOUNTED))
    assert seen() == ("not_mounted", "sda")
    report.running("/b", on("sda"))
    assert seen() == ("not_mounted", "")


@pytest.mark.parametrize(
    ("paths", "expected"),
    [
        ("/m2/d9/s /m2/d10/s", "/m2/d{9...10}/s"),
        ("/d01 /d02", "/d{01...02}"),
        ("/d1 /d3", ""),
        ("/a /b", ""),
        ("", ""),
    ],
)
def test_banner_names_all_drives_if_they_form_a_range(paths, expected):
    assert drive_range([DriveStatus(path=path) for path in paths.split()]) == expected


def test_public_status_does_not_name_the_files_of_a_foreign_drive(failed, tmp_path):
    (report, seen), found = failed, Finding(content="taxes: 2026")
    with pytest.raises(UnusableDrive, match="taxes") as refusal:  # This text is for the log.
        identify(LAYOUT, "/a", found, may_grow=True)

    report.unusable("/a", found, refusal.value)

    assert seen()[0] == "foreign"
    assert b"taxes" not in (tmp_path / "shared").read_bytes()


def test_checks_of_a_read_only_drive_do_not_read_the_other_catalogs(tmp_path):
    found = Finding(state=DriveState.READ_ONLY, node="d1@a", record=Record(index=0, layout=LAYOUT))
    inspector = Mock(**{"ask.return_value": {}})
    with (tmp_path / "shared").open("w+b") as file:
        file.truncate(mmap.PAGESIZE)
        supervisor = _Supervisor(
            Mock(), LAYOUT, Mock(health_file=file.fileno()), inspector, b"", Mock()
        )
        supervisor._slots = {"/a": _Slot()}

        supervisor._start_usable({"/a": found})

        assert DriveHealth(file.fileno()).published()[0].state == "read_only"
    inspector.ask.assert_not_called()


def test_catalogs_are_seldom_read_for_a_waiting_drive_until_something_changes(
    tmp_path, monkeypatch
):
    found = Finding(node="d1@a", content="blobs", record=Record(index=0, layout=LAYOUT))
    replaced = StoredNode(node="d1@a", epoch=0, roster=Roster(removed=frozenset({"d1@a"})))
    inspector = Mock(**{"ask.return_value": {"/a": replaced}})
    inspector.inspect = lambda paths, _: dict.fromkeys(paths, found)
    monkeypatch.setattr("sos.node.drives.supervisor.time", clock := Mock())
    monkeypatch.setattr(_Supervisor, "_reap_orphan", Mock())
    monkeypatch.setattr(_Supervisor, "_start", start := Mock())
    with (tmp_path / "shared").open("w+b") as file:
        file.truncate(mmap.PAGESIZE)
        layout = replace(LAYOUT, is_formed=True)
        supervisor = _Supervisor(
            Mock(), layout, Mock(health_file=file.fileno()), inspector, b"", Mock()
        )
        supervisor._slots = {"/a": _Slot()}
        for now in range(100, 700, 2):
            clock.monotonic.return_value = now
            supervisor._tick()
        assert inspector.ask.call_count < 12
        start.assert_not_called()

        DriveHealth(file.fileno()).healthy_at[1] = clock.monotonic.return_value = 700
        supervisor._tick()
    start.assert_called_once()


def test_colon_in_a_path_does_not_start_the_remedy(failed, tmp_path):
    report, seen = failed
    found = Finding(problem="awaits /usb: 1", remedy="mount it", state=DriveState.NOT_MOUNTED)
    with pytest.raises(UnusableDrive, match="awaits /usb: 1: mount it") as refusal:
        identify(LAYOUT, "/a", found, may_grow=True)

    report.unusable("/a", found, refusal.value)

    assert seen()[0] == "not_mounted"
    with (tmp_path / "shared").open("r+b") as file:
        drive = DriveHealth(file.fileno()).published()[0]
    assert (drive.reason, drive.remedy) == ("awaits /usb: 1", "mount it")


@pytest.mark.parametrize(("failed", "ok_s"), [(False, 9), (True, 39)], indirect=["failed"])
def test_pause_of_the_machine_or_spin_up_makes_no_drive_hung(failed, ok_s, tmp_path, monkeypatch):
    report, seen = failed
    now = time.monotonic()
    for module in ("report", "health"):
        monkeypatch.setattr(f"sos.node.drives.{module}.time", Mock(monotonic=lambda: now))
    with (tmp_path / "shared").open("r+b") as file:
        health = DriveHealth(file.fileno())
    report.running("/a", on("sdc"))
    health.healthy_at[0] = now

    def state_after(seconds):
        """Only the second drive passes its health check."""
        nonlocal now
        now += seconds
        health.alive_at[1] = health.healthy_at[1] = now
        return seen()[0]

    assert state_after(60) == "ok"
    assert [state_after(1) for _ in range(ok_s + 1)] == ["ok"] * ok_s + ["hung"]
    assert state_after(60) == "hung"
