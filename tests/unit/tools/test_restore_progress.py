"""The lines of progress that a restore shows."""

from unittest.mock import Mock

import pytest

from sos.base.limits import MIB
from sos.cluster.health.status_types import SnapshotDownload
from sos.tools.restore.drives import remaining_growth
from sos.tools.transfer.meter import Meter


@pytest.mark.parametrize(
    ("download", "ending"),
    [
        (None, ""),
        (SnapshotDownload("d1", 100, 100), ""),
        (SnapshotDownload("d1", MIB, 2 * MIB), "; copying the catalog: 3.0 MiB left"),
        (SnapshotDownload("d1", last_error="no space"), "; an attempt has failed: no space"),
    ],
)
def test_joining_drives_share_one_phrase(download, ending):
    status = Mock(members=[Mock(is_listed=False, catalog_copy=download)] * 3)
    assert remaining_growth(4, status) == f"joining the drives: 0 of 4{ending}"


@pytest.mark.parametrize(("total", "text"), [(1, "0 of 1 body"), (2000, "0 of 2,000 bodies")])
def test_the_unit_agrees_with_the_count(total, text):
    meter = Meter()
    meter.begin("restoring", total_count=total, unit="bodies")
    assert meter.describe() == f"restoring: {text}"
