"""`scripts/soak.py` reports the series that keep growing, and does not judge a short run."""

import random
import sys

import pytest

sys.path.insert(0, "scripts")

from _soak_bounds import DRIVES, emptied_bounds
from _soak_trends import judge, peaks

UNITS = ["memory_mib", "descriptors", "disk_mib", "rows", "median_ms", "p95_ms", "cpu_ms"]


def healthy(minute):
    """Return a sample in which everything grows that may."""
    rates = {"requests": 1200, "sessions": 9, "expiring": 150, "replicated": 110, "encoded": 45}
    sample = {f"load {name} count": rate * minute for name, rate in rates.items()}
    sample["load inline_bytes count"] = 2_500_000 * minute
    sample["backups disk_mib"] = 50 + minute / 2
    sample["store d1 gateway memory_mib"] = 30 + minute / 15
    waiting = 150 * (minute % 60)
    for site, drives in DRIVES.items():
        series = {
            "entries count": 1000 * minute,
            "commands count": 1100 * minute,
            "digests rows": min(minute, 64),
            "expiring rows": waiting,
            "objects rows": 260 + waiting,
            "inline_bodies rows": 900 + waiting,
            "core memory_mib": 30 + minute / 15,
            "core descriptors": 30 + minute // 20,
            "journal disk_mib": drives * 64 * (1 + minute // 20),
            "live_pages disk_mib": drives * (10 + minute / 4 + waiting / 500),
            "free_pages disk_mib": drives * 20,
            "reserve disk_mib": drives * 30,
            "other disk_mib": 0.1,
        }
        rates = {"requests": 1100, "requests_of_entry": 1000, "forgotten": 290, "tombstones": 290}
        for table, rate in rates.items():
            series[f"{table} rows"] = rate * minute
            series[f"{table} bytes"] = 50 * rate * minute
        sample |= {f"{site} {name}": value for name, value in series.items()}
    return sample | {"seconds": 60 * minute}


def sampled(series, added_at, minutes=120):
    samples = [healthy(minute) for minute in range(1, minutes + 1)]
    name = series if series in healthy(0) else f"store {series}"
    for minute, sample in enumerate(samples, 1):
        sample[name] = sample.get(name, 0) + added_at(minute)
    return samples


def grows(samples):
    """Return the names of the series that fail."""
    exceeded = [peak.name for peak in peaks(samples) if peak.share > 1]
    return exceeded + [trend.name for trend in judge(samples) if trend.is_growth]


@pytest.mark.parametrize(
    ("series", "leak_per_minute"),
    [
        ("store requests rows", 2),
        ("store requests_of_entry rows", 2),
        ("store forgotten rows", 150),
        ("mirror tombstones rows", 150),
        ("store digests rows", 0.01),
        ("store expiring rows", 10),
        ("store objects rows", 30),
        ("mirror inline_bodies rows", 30),
        ("mirror journal disk_mib", 2),
        ("mirror live_pages disk_mib", 1.5),
        ("mirror free_pages disk_mib", 2),
        ("mirror reserve disk_mib", 1),
        ("store other disk_mib", 1),
        ("backups disk_mib", 3),
        ("store core descriptors", 0.2),
        ("store core memory_mib", 0.05),
        ("store d1 gateway memory_mib", 0.1),
    ],
)
def test_leak_beside_designed_growth_is_reported(series, leak_per_minute):
    assert grows(sampled(series, lambda minute: leak_per_minute * minute)) == [series]


def test_emptied_store_may_keep_only_its_retained_rows():
    name = "store live_pages disk_mib"
    assert healthy(120)[name] < emptied_bounds("store", healthy(120))[name]
    with_objects = healthy(10)
    assert with_objects[name] > emptied_bounds("store", with_objects)[name]


@pytest.mark.parametrize("unit", UNITS)
@pytest.mark.parametrize(
    "value_at",
    [
        pytest.param(lambda _: 0, id="zero"),
        pytest.param(lambda minute: random.Random(minute).uniform(95, 105), id="noise"),
        pytest.param(lambda minute: min(minute, 15) * 10, id="warm-up"),
        pytest.param(lambda minute: 100 + minute % 2 * 10, id="sawtooth"),
        pytest.param(lambda minute: 1000 if minute > 118 else 100, id="spike"),
        pytest.param(lambda minute: 200 - minute, id="falling"),
    ],
)
def test_level_series_passes(unit, value_at):
    assert not grows(sampled(unit, value_at))


@pytest.mark.parametrize("unit", UNITS)
def test_linear_growth_is_reported(unit):
    assert grows(sampled(unit, lambda minute: 2 * max(0, minute - 60)))


def test_slow_leak_is_reported():
    assert grows(sampled("memory_mib", lambda minute: 50 + minute / 6))


def test_one_more_descriptor_passes():
    assert not grows(sampled("descriptors", lambda minute: 8 + (minute > 95)))


@pytest.mark.parametrize("minutes", [0, 3, 119])
def test_short_run_is_not_judged(minutes):
    assert judge(sampled("memory_mib", lambda _: 50, minutes)) is None


def test_series_with_few_samples_prevents_a_verdict():
    samples = sampled("memory_mib", lambda _: 50)
    samples[0]["inline GET median_ms"] = 1
    assert judge(samples) is None
