"""The state, the lag and the findings that a mirror's record gives."""

import pytest

from sos.base.crypto.key_wrapping import WrappedKey
from sos.base.text.times import format_time
from sos.catalog.schema.mirroring.mirrors import MirrorRecord, MirrorSource, SourceState
from sos.cluster.monitors.mirrors import mirror_status
from sos.shared.mirrors import ALL_BUCKETS
from sos.status.doctor.findings import Severity
from sos.status.doctor.mirrors import check_mirrors

NOW_MS = 1_800_000_000_000
SOURCE = MirrorSource(
    url="https://a.test", access_key="key", secret=WrappedKey(key_id="", ciphertext=b"secret")
)


def _status(bucket="photos", *, age_s=None, source_ms=NOW_MS, **fields):
    if age_s is not None:
        seen_ms = NOW_MS - age_s * 1000
        fields["base"] = SourceState(lineage=b"a", position=1, time_ms=source_ms, seen_ms=seen_ms)
    record = MirrorRecord(bucket=bucket, mirror_id=1, source=SOURCE, created_ms=0, **fields)
    return mirror_status(None, record, NOW_MS)  # Only an open round needs the view.


@pytest.mark.parametrize(
    ("fields", "state"),
    [
        ({}, "copying"),
        ({"bucket": ALL_BUCKETS}, "following"),
        ({"age_s": 300}, "following"),
        ({"age_s": 301}, "behind"),
        ({"finding": "target-full"}, "retrying"),
        ({"age_s": 0, "finding": "source-changed", "is_stopped": True}, "stopped"),
        ({"age_s": 900, "is_paused": True}, "paused"),
    ],
)
def test_every_state_but_following_gets_a_finding(fields, state):
    status = _status(**fields)

    assert status.state == state
    severities = [finding.severity for finding in check_mirrors([status])]
    harmless = {"following": [], "copying": [Severity.NOTE], "paused": [Severity.NOTE]}
    assert severities == harmless.get(state, [Severity.AT_RISK])


@pytest.mark.parametrize("source_ms", [0, NOW_MS + 3_600_000, 2**63 - 1])
def test_lag_does_not_depend_on_the_clock_of_the_source(source_ms):
    text = _status(age_s=7, source_ms=source_ms).describe()
    assert text.endswith(f"reached {format_time(source_ms)}, lag 7 s")


def test_first_copy_claims_no_time():
    status = _status()

    assert (status.reached_ms, status.lag_s) == (None, None)
    assert "no complete copy yet" in status.describe()


def test_error_has_no_control_characters():
    assert _status(finding="access-denied", detail="a\x1b[2J\nb").error == r"a\x1b[2J\nb"


def test_many_lagging_mirrors_do_not_hide_a_stopped_one():
    lagging = [_status(f"bucket-{number}", age_s=900) for number in range(30)]
    stopped = _status("zebra", age_s=1, finding="source-changed", is_stopped=True)

    findings = list(check_mirrors([*lagging, stopped]))

    assert len(findings) == 11
    assert "sos mirror promote zebra" in findings[0].do
    assert "31 mirrors" in findings[-1].what
