"""Which backups a prune keeps."""

import pytest

from sos.tools.movers.backup.retention import Retention

HOUR_MS = 3_600_000


@pytest.mark.parametrize(
    ("hours", "last", "daily", "kept"),
    [
        ([1, 2, 3], 2, 0, "bc"),
        ([1, 2, 3], 0, 0, "c"),
        ([1, 23, 24, 25, 500, 501], 0, 2, "df"),
        ([1, 23, 24, 25, 500, 501], 2, 3, "bdef"),
        ([500, 501, 1], 0, 1, "bc"),  # The clock went back, so either date may be today's.
        ([None, 2, 3], 2, 1, "bc"),
        ([None, 2, 3], 1, 2, "ac"),
        ([1, 2, None], 1, 0, "bc"),
    ],
)
def test_selection(hours, last, daily, kept):
    times = {name: hour and hour * HOUR_MS for name, hour in zip("abcdef", hours, strict=False)}
    assert Retention(last=last, daily=daily).select(times) == set(kept)


def kept_hours(hours, daily):
    times = {position: hour * HOUR_MS for position, hour in enumerate(hours)}
    return [hours[position] for position in sorted(Retention(last=0, daily=daily).select(times))]


@pytest.mark.parametrize("error_days", [-3650, -365, -2, 365, 3650])
@pytest.mark.parametrize("position", range(1, 9))
def test_one_wrong_date_displaces_no_good_backup(error_days, position):
    good = [24 * day + hour for day in range(5000, 5004) for hour in (2, 20)]
    wrong = good[position - 1] + 1 + 24 * error_days

    kept = kept_hours([*good[:position], wrong, *good[position:]], daily=3)

    assert set(kept_hours(good, daily=3)) <= set(kept)


def test_a_wrong_date_ages_out():
    hours = [24 * 9000]
    for day in range(5000, 5006):
        hours = kept_hours([*hours, 24 * day], daily=3)
    assert hours == [24 * day for day in (5003, 5004, 5005)]


@pytest.mark.parametrize("days", [range(0, 9000, 180), [5000, 9000] * 25])
def test_rare_backups_and_erratic_dates_are_still_pruned(days):
    assert len(kept_hours([24 * day for day in days], daily=3)) <= 8
