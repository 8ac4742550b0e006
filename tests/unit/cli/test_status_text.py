"""What an operator reads in `sos status`, and the times in all text output."""

import time

import pytest

from sos.base.errors import Conflict
from sos.base.text.times import format_iso_time, format_time
from sos.cli.operations.status import show
from sos.cli.quantities import PAST_TIME
from sos.status.doctor.diagnosis import diagnose
from sos.status.retirement import plan_retirement
from sos.status.status_types import parse_status
from sos.status.stop_check import reasons_not_to_stop
from tests.support.samples.drive_status import DOWN, drive_status

DRIVES = drive_status({"d2": {"state": "absent", "reason": "is absent"}}, {"d2": DOWN})
CLUSTER = DRIVES | {"drives": []}
NODE = CLUSTER | {"members": [CLUSTER["members"][0] | {"disk_full": True}], "ready": False}
HUNG = {"d2": {"state": "hung", "reason": "does not respond"}}
each_store = pytest.mark.parametrize(
    "status", [NODE, DRIVES, CLUSTER], ids=["node", "drives", "cluster"]
)


@each_store
def test_status_starts_with_health_space_and_the_findings_of_doctor(status, capsys):
    show(status)
    summary, *lines = capsys.readouterr().out.splitlines()
    urgent = [one for one in diagnose(status) if one.severity.value != "note"]
    expected = [f"{one.severity.value}: {one.what}" for one in urgent]
    expected.insert(1, f"    {urgent[0].do}")
    assert summary.startswith(("degraded  0 objects, 0 B used", "unavailable  0 objects"))
    assert lines[: len(expected)] == expected


@each_store
@pytest.mark.parametrize("is_verbose", [False, True])
def test_only_verbose_status_shows_internals(status, is_verbose, capsys):
    show(status, is_verbose=is_verbose)
    text = capsys.readouterr().out
    for word in ("d1@1", "term ", "commit ", "applied", "missing replicas", "encoded blobs"):
        assert (word in text) == is_verbose, word


def test_replaced_drive_is_named_once_while_both_incarnations_are_listed(capsys):
    compared = {"compared_at_ms": 1_792_888_200_000}
    status = drive_status({}, {"d1": compared, "d2": DOWN, "d3": compared, "d4": compared})
    status["members"].append(status["members"][1] | {"node": "d2@2", "reachable": True})
    show(status)
    assert " ago, except on d2\n" in capsys.readouterr().out


def test_no_voter_may_stop_while_another_drive_hangs():
    assert not reasons_not_to_stop(parse_status(drive_status({}, {})), "d1")
    status = parse_status(drive_status(HUNG, {}))
    assert "too few voters" in reasons_not_to_stop(status, "d1")[0]
    assert not reasons_not_to_stop(status, "d2")


def test_hung_drive_is_retired_before_any_other():
    status = parse_status(drive_status(HUNG, {}))
    with pytest.raises(Conflict, match="does not respond, which comes first"):
        plan_retirement(status, status.members[3], None)
    assert plan_retirement(status, status.members[1], None).drives_left == 3


@pytest.mark.parametrize("zone", ["UTC0", "CET-1CEST,M3.5.0,M10.5.0/3", "NST3:30"])
@pytest.mark.parametrize("time_s", [1_792_888_200, 1_792_891_800])  # 02:30 twice in Europe.
def test_flags_accept_a_printed_time(zone, time_s, monkeypatch):
    with monkeypatch.context() as patch:
        patch.setenv("TZ", zone)
        time.tzset()
        printed = format_time(time_s * 1000 + 999)
    time.tzset()
    assert PAST_TIME.convert(printed, None, None).unix_s == time_s
    assert format_iso_time(printed) == format_time(time_s * 1000)
