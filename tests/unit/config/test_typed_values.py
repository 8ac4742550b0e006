"""Durations, times, ranges and environment files are understood or refused, never misread."""

import time
from datetime import UTC, datetime

import pytest
from click import BadParameter

from sos.base.errors import ConfigProblems
from sos.base.text.durations import approximate_duration, describe_duration, format_duration
from sos.cli.quantities import DURATION_S, PAST_TIME
from sos.config.drive_paths import expand_paths
from sos.config.environment_file import doubtful_lines, parse_assignments
from sos.config.loader import load
from sos.shared.dates import parse_iso_ms


@pytest.fixture(autouse=True)
def _central_european_time():
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("TZ", "CET-1CEST,M3.5.0,M10.5.0/3")
        time.tzset()
        yield
    time.tzset()


@pytest.mark.parametrize("text", ["90m", "1h30m", "30m1h", "1h 30m", "1 Hour, 30 Mins", "5400s"])
def test_spellings_of_a_duration_agree(text):
    assert DURATION_S(text) == PAST_TIME(f"{text} ago").age_s == 5400


@pytest.mark.parametrize(
    "text", ["6M", "6 months", "1y6m", "1m15d", "1.30h", "1,5h", "1 000s", "1h30", "-1h", "5ms", ""]
)
def test_ambiguous_duration_is_refused(text):
    with pytest.raises(BadParameter):
        DURATION_S(text)


def test_printed_durations_can_be_typed():
    assert describe_duration(86_400 + 360) == "1 day 6 minutes"
    assert approximate_duration(5400.4) == "90 min"
    for seconds in (1, 60, 3601, 400 * 86_400 + 60):
        assert DURATION_S(format_duration(seconds)) == seconds
        assert DURATION_S(describe_duration(seconds)) == seconds


@pytest.mark.parametrize(
    "text",
    [
        "2026-03-04 09:30",
        "2026-03-04 9:30",
        "2026-03-04_09:30:00.5",
        "20260304T0930",
        "20260304-0930",
        "2026-W10-3T08:30Z",
        "2026-03-04 10:30:00 +0200",
        "2026-03-04 08:30:00 UTC",
        "[2026-03-04 09:30:00 CET]",
    ],
)
def test_spellings_of_a_time_agree(text):
    assert PAST_TIME(text).unix_s == datetime(2026, 3, 4, 8, 30, tzinfo=UTC).timestamp()


@pytest.mark.parametrize(
    "rest",
    [
        " 14.30",
        "T14-10",
        " 14,30",
        " 14:30.5",
        "+02:00",
        "-05:00",
        " 14:30+05.30",
        " 02:30 PM",
        " 14:30 EST",
        " 14:30 CEST",
        " 14:30 UTC+1",
    ],
)
def test_ambiguous_time_is_refused(rest):
    with pytest.raises(BadParameter):
        PAST_TIME(f"2026-03-04{rest}")
    assert parse_iso_ms(f"2026-03-04{rest}") is None


def test_zone_name_selects_one_of_a_repeated_hour():
    winter, summer = (PAST_TIME(f"2026-10-25 02:30 {zone}").unix_s for zone in ("CET", "CEST"))
    assert winter - summer == 3600
    with pytest.raises(BadParameter, match="clocks changed"):
        PAST_TIME("2026-10-25 02:30")


def test_ranges_leave_existing_paths_their_meaning(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    assert expand_paths(["sd{a...c}"]) == ["sda", "sdb", "sdc"]
    for text in ("d{1...02}", "sd{c...a}"):
        with pytest.raises(ConfigProblems):
            expand_paths([text])
    (tmp_path / "sd{a...c}").mkdir()
    (tmp_path / "d2").mkdir()
    assert expand_paths(["sd{a...c}/x", "d{1...02}"]) == ["sd{a...c}/x", "d1", "d2"]


@pytest.mark.parametrize(
    "name",
    ["d{1…4}", "d{1-4}", "d{1....4}", "d{1 .. 4}", "d[1-4]", "d1...4", "d{1", "d*", "d # ssd"],
)
def test_mistyped_path_is_refused_unless_it_exists(tmp_path, name):
    path = tmp_path / name
    settings = [{"SOS_DATA": str(path)}, {"SOS_DATA": f"{tmp_path}/a", "SOS_BLOB_DIR": str(path)}]
    for environment in settings:
        with pytest.raises(ConfigProblems, match="looks like"):
            load({}, environment=environment)
    path.mkdir()
    assert load({}, environment=settings[0]).node.data == str(path)


@pytest.mark.parametrize(
    "rest",
    [
        ": hush",
        "=hush # c",
        "= # hush",
        '="hush" # or "b"',
        '="hush',
        '="hush";',
        "=“hush”",
        "=${hush}",
        '="$(cat hush)"',
        "=hush \\",
        "=hush MINIO_B=c",
    ],
)
def test_doubtful_line_is_named_without_its_value(rest):
    (doubt,) = doubtful_lines(f"# comment\n\nMINIO_A{rest}\n")
    assert doubt.startswith("line 3")
    assert "hush" not in doubt


@pytest.mark.parametrize(
    ("written", "value"),
    [
        ("a#b", "a#b"),
        ("#a", "#a"),
        ('"a # b" # c', "a # b"),
        ("'${a}'", "${a}"),
        ("it's$1", "it's$1"),
    ],
)
def test_clear_line_is_read(written, value):
    text = f"; comment\nset -a\nexport MINIO_A={written}\nexport MINIO_A\n"
    assert (parse_assignments(text), list(doubtful_lines(text))) == ({"MINIO_A": value}, [])
