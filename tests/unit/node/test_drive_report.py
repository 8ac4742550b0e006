"""What the supervisor of several drives publishes about a path."""

import mmap

import pytest

from sos.base.errors import EXIT_DISK, EXIT_USAGE
from sos.cluster.bootstrap.formation_rules import Phase
from sos.cluster.health.drive_types import DriveState, DriveStatus
from sos.host.volumes import Volume
from sos.node.banner import drive_range
from sos.node.drives.health import DriveHealth
from sos.node.drives.layout import Drive, Finding, Layout, Mount, UnusableDrive
from sos.node.drives.report import DriveReport

DRIVES = tuple(Drive(path=path, mount=Mount()) for path in ("/a", "/b"))
LAYOUT = Layout(store_id="s", cluster_key="", listen="", founders=2, drives=DRIVES)


def on(device):
    return Finding(volume=Volume(device=device), content="blobs", phase=Phase.FORMED)


@pytest.fixture
def failed(tmp_path):
    """A report in which /a has had an I/O error, and a function for what a node reads of /a."""
    with (tmp_path / "shared").open("w+b") as file:
        file.truncate(mmap.PAGESIZE)
        report = DriveReport(DriveHealth(file.fileno()))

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
