"""The forecast of when the store is full, for realistic shapes of use."""

import random

import pytest

from sos.status.forecast import describe_time_left, forecast_full

GB = 10**9
HOUR_S = 3600
DAY_S = 24 * HOUR_S
NOW_S = 20_000 * DAY_S
RAW = 30_000 * GB


def records(days, used, *, free=1500, raw=lambda day: RAW, is_up=lambda day: True):
    """``used(day)`` is in GB, and ``free`` GB are left at the end of the last day."""
    last = round(days * 24)
    end = used(last / 24)
    return [
        (NOW_S - (last - hour) * HOUR_S, round((free + end - used(day)) * GB), raw(day))
        for hour in range(last + 1)
        if is_up(day := hour / 24)
    ]


def forecast(hours, now_s=NOW_S):
    return forecast_full(hours, usable_bytes=hours[-1][1], now_s=now_s + 600)


def days_left(hours):
    found = forecast(hours)
    return found and found.full_in_s / DAY_S


def steady(day):
    return 10 * day


def ramp(day, start, length, size):
    return size * min(max((day - start) / length, 0), 1)


def nightly(day):
    """A backup of 300 GB is written at 2:00, and the previous one is deleted at 5:00."""
    return 300 * (2 <= round(day * 24) % 24 < 5)


def weekdays(day):
    return 70 * (day // 7) + 14 * min(day % 7, 5)


def jitter(seed, size):
    """Files that come and go, such as the artifacts of CI."""
    return lambda day: random.Random(f"{seed} {round(day * 24)}").uniform(0, size)


def test_a_week_of_steady_growth_gives_a_date():
    found = forecast(records(7, steady))
    assert (found.full_in_s, found.growth_bytes_per_day) == (150 * DAY_S, 10 * GB)
    assert (found.observed_days, found.is_soon) == (7, False)
    assert found.summary == "full in about five months"


@pytest.mark.parametrize("days", [0, 1, 6, 6.95])
def test_less_than_a_week_gives_none(days):
    assert forecast(records(days, steady)) is None


def test_no_records_or_no_space_give_none():
    assert forecast_full([], usable_bytes=GB, now_s=NOW_S) is None
    for usable_bytes in (None, 0):
        assert forecast_full(records(9, steady), usable_bytes=usable_bytes, now_s=NOW_S) is None


# Each shape with the day from which it must never get a forecast.
WITHOUT_GROWTH = {
    "flat": (lambda day: 0, 0),
    "shrinking": (lambda day: -10 * day, 0),
    "nightly backup": (nightly, 0),
    "emptied daily": (lambda day: 200 * (day % 1), 0),
    "emptied weekly": (lambda day: 50 * (day % 7), 0),
    "emptied fortnightly": (lambda day: 50 * (day % 14), 30),
    "weekly backup that replaces the last": (lambda day: 500 * (5 <= day % 7 < 6), 0),
    "import on the first day": (lambda day: ramp(day, 0, 0.3, 900), 0),
    "import on the fourth day": (lambda day: ramp(day, 3.9, 0.3, 900), 0),
    "import of two days": (lambda day: ramp(day, 2.5, 2, 900), 0),
    "import of ten days, then a flat week": (lambda day: ramp(day, 0, 10, 900), 17),
    "two imports": (lambda day: ramp(day, 9, 0.1, 900) + ramp(day, 19, 0.1, 900), 0),
    "import beside a nightly backup": (lambda day: nightly(day) + ramp(day, 4, 0.5, 900), 0),
    "import beside a growing log": (lambda day: day / 100 + ramp(day, 4, 0.5, 900), 0),
}


@pytest.mark.parametrize("name", WITHOUT_GROWTH)
def test_use_without_lasting_growth_gives_none_at_any_time(name):
    used, first_day = WITHOUT_GROWTH[name]
    moments = [hour / 24 for hour in range(first_day * 24, 36 * 24, 13)]
    assert [day for day in moments if forecast(records(day, used))] == []


@pytest.mark.parametrize("seed", range(20))
def test_noise_is_not_growth_and_does_not_hide_it(seed):
    noise = jitter(seed, 40)
    assert forecast(records(8 + seed, noise)) is None
    growing = records(8 + seed, lambda day: steady(day) + noise(day))
    assert days_left(growing) == pytest.approx(150, rel=0.2)


# Each shape grows by 10 GB a day in the end, and must get its forecast from the given day on.
WITH_GROWTH = {
    "steady": (steady, 7),
    "on weekdays": (weekdays, 8),
    "one upload each night": (lambda day: 10 * int(day), 7),
    "one upload each week": (lambda day: 70 * (day // 7), 28),
    "after an import": (lambda day: steady(day) + ramp(day, 0.5, 1, 2000), 7),
    "with an import": (lambda day: steady(day) + ramp(day, 20.3, 0.5, 400), 7),
    "with a big cleanup": (lambda day: steady(day) - ramp(day, 20.3, 0.5, 3000), 7),
    "after idle weeks": (lambda day: steady(max(day - 20, 0)), 27),
    "after faster weeks": (lambda day: steady(day) + 20 * min(day, 20), 27),
    "with a weekly purge": (lambda day: steady(day) + 15 * (day % 7), 29),
}


@pytest.mark.parametrize("name", WITH_GROWTH)
def test_lasting_growth_gives_its_date_at_any_time(name):
    used, first_day = WITH_GROWTH[name]
    for hour in range(first_day * 24, 36 * 24, 13):
        assert days_left(records(hour / 24, used)) == pytest.approx(150, rel=0.15), hour / 24


@pytest.mark.parametrize("hour", [0, 3, 12])
def test_store_is_full_at_the_peak_of_its_nightly_backup(hour):
    day = 10 + hour / 24
    hours = records(day, lambda day: steady(day) + nightly(day), free=500 - nightly(day))
    assert days_left(hours) == pytest.approx(20, abs=1)


def since_purge(day):
    """The days since the first of the month. The months have 31, 28, 31 and 30 days."""
    return day - max(first for first in (0, 31, 59, 90, 120) if first <= day)


def moments(first_day, end_day):
    return [hour / 24 for hour in range(first_day * 24, end_day * 24, 29)]


@pytest.mark.parametrize(
    ("used", "first_day"),
    [(lambda day: 10 * since_purge(day), 60), (lambda day: 10 * (day % 14), 29)],
    ids=["monthly", "fortnightly"],
)
def test_refill_after_a_purge_that_has_recurred_is_not_growth(used, first_day):
    assert [day for day in moments(first_day, 125) if forecast(records(day, used))] == []


def test_only_what_a_monthly_purge_leaves_is_growth():
    found = forecast(records(80, lambda day: 5 * day + 5 * since_purge(day)))
    assert found.growth_bytes_per_day == pytest.approx(5 * GB, rel=0.05)
    assert found.full_in_s / DAY_S == pytest.approx(290, rel=0.05)


def test_store_that_fills_before_its_next_purge_gets_that_date():
    hours = records(80, lambda day: 10 * since_purge(day), free=30)
    assert days_left(hours) == pytest.approx(3)


def test_purge_that_has_stopped_no_longer_counts():
    assert days_left(records(97, lambda day: 10 * (day % 30 if day < 60 else day - 60))) == 150


def test_store_is_full_at_the_peak_of_its_weekly_backup():
    def weekly(day):
        return 1000 * (5 <= day % 7 < 5.3)

    for day in moments(15, 60):
        hours = records(day, lambda day: steady(day) + weekly(day), free=1250 - weekly(day))
        assert days_left(hours) == pytest.approx(25, abs=4), day


@pytest.mark.parametrize("size", [4000, -1000], ids=["added", "removed"])
@pytest.mark.parametrize("days", [(6.5,), (1.5, 4.5, 6.5)])
def test_disks_change_the_room_but_not_the_growth(size, days):
    def count(day):
        return sum(day >= change for change in days)

    hours = records(
        7, lambda day: steady(day) - size * count(day), raw=lambda day: RAW + size * GB * count(day)
    )
    assert days_left(hours) == pytest.approx(150, rel=0.03)


@pytest.mark.parametrize("growth", [0, 10])
def test_member_that_is_down_at_times_is_not_growth(growth):
    def is_down(day):
        return 2 < day < 3 or day > 7.5

    hours = records(
        9,
        lambda day: growth * day + 700 * is_down(day),
        raw=lambda day: RAW - 10_000 * GB * is_down(day),
    )
    assert days_left(hours) == (pytest.approx(150, rel=0.03) if growth else None)


def test_pool_whose_size_varies_a_little_has_a_forecast():
    hours = records(8, steady, raw=lambda day: RAW - round(day * 24) % 5 * GB)
    assert days_left(hours) == 150


def test_short_downtime_is_bridged_but_mostly_gaps_give_none():
    assert days_left(records(9, steady, is_up=lambda day: not 4 < day < 6)) == pytest.approx(150)
    for is_up in (lambda day: day % 1 < 0.3, lambda day: not 22 < day < 29):
        assert forecast(records(30, steady, is_up=is_up)) is None


def test_clock_jumps_invent_no_week_and_no_rate():
    young = records(3, steady)
    later_s = NOW_S + 30 * DAY_S
    assert forecast([*young, (later_s, *young[-1][1:])], now_s=later_s) is None
    old = records(20, steady)
    assert forecast(old, now_s=later_s) is None
    assert forecast(old, now_s=NOW_S - 15 * DAY_S) is None
    assert forecast(old, now_s=NOW_S - 3 * DAY_S).growth_bytes_per_day == 10 * GB
    # After the clock went back by three days, the hours in between were recorded again.
    repeated = records(20, lambda day: steady(day + 3 * (day > 16.5)))
    assert days_left(repeated) == pytest.approx(150, rel=0.15)


def test_distant_date_is_not_given():
    assert forecast(records(30, steady, free=18_000)).summary == "full in about five years"
    assert forecast(records(30, steady, free=19_000)) is None


def test_burst_that_fills_the_store_within_days_gets_no_distant_date():
    assert forecast(records(20, lambda day: steady(day) + ramp(day, 19.5, 1, 2000))) is None


@pytest.mark.parametrize(("free", "is_soon"), [(299, True), (300, False)])
def test_soon_is_below_thirty_days(free, is_soon):
    assert forecast(records(7, steady, free=free)).is_soon is is_soon


@pytest.mark.parametrize(
    ("days", "text"),
    [
        (0, "within a day"),
        (1.2, "in about one day"),
        (13, "in about 13 days"),
        (14, "in about two weeks"),
        (59, "in about eight weeks"),
        (60, "in about two months"),
        (365, "in about twelve months"),
        (550, "in about 18 months"),
        (700, "in about two years"),
    ],
)
def test_words(days, text):
    assert describe_time_left(days) == f"full {text}"
