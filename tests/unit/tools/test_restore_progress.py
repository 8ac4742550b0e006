"""The lines of progress that a restore shows."""

import asyncio
from unittest.mock import Mock

import pytest

from sos.base.errors import SosError
from sos.base.limits import MIB
from sos.status.status_types import SnapshotDownload
from sos.tools.movers import private_store
from sos.tools.movers.restore.drives import remaining_growth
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


@pytest.mark.parametrize(
    "row_at",
    [
        lambda step: {"comparison_steps": step},
        lambda step: {"catalog_copy": {"steps": step}},
        lambda step: {"resync": {"bytes_done": step}},
    ],
)
def test_restore_gives_up_five_minutes_after_the_last_step(monkeypatch, row_at):
    minutes = 0

    def status_a_minute_later(*_):
        nonlocal minutes
        minutes += 1
        row = {"name": "d1", **row_at(min(minutes, 20))}
        return {"cluster_id": "c", "node": "d1@1", "commit_index": minutes, "members": [row]}

    monkeypatch.setattr(private_store, "request_json", status_a_minute_later)
    monkeypatch.setattr(private_store, "time", Mock(monotonic=lambda: 60 * minutes))
    monkeypatch.setattr(private_store, "_POLL_S", 0)
    store = private_store.PrivateStore(Mock(poll=lambda: None), Mock())

    with pytest.raises(SosError, match="did not become ready"):
        asyncio.run(store.wait(lambda _: "counting"))
    assert store.work == "counting"
    assert minutes == 25
