"""When a disk that may sleep is checked."""

import pytest

from sos.cluster.disks.sleep import SleepSchedule

HOUR = 3600


def check_times(duration_s, requests_until):
    schedule = SleepSchedule()
    times = []
    for now in range(0, duration_s, 5):
        requests = requests_until(now)
        if schedule.is_due(now, None if requests is None else requests + len(times)):
            schedule.note_check(now, now * 1000)
            times.append(now)
    return times


@pytest.mark.parametrize("requests", [7, None])
def test_idle_disk_is_checked_at_the_start_and_then_daily(requests):
    assert check_times(51 * HOUR, lambda _: requests) == [0, 25 * HOUR, 50 * HOUR]


def test_check_joins_other_work_instead_of_waking_the_disk_again():
    assert check_times(30 * HOUR, lambda now: now // (24 * HOUR)) == [0, 24 * HOUR]
    assert check_times(HOUR, lambda now: min(now, 1300)) == [0, 600, 1200]


def test_unplugged_disk_is_checked_at_once():
    assert check_times(HOUR, lambda now: 7 if now < 20 else None) == [0, 20]
