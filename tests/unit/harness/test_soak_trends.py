"""`scripts/soak.py` reports the series that keep growing, and does not judge a short run."""

import random

import pytest

from scripts._soak_trends import judge

UNITS = ["memory_mib", "descriptors", "disk_mib", "median_ms", "p95_ms"]


def sampled(unit, value_at, minutes=60):
    times = range(15, minutes * 60 + 1, 15)
    return [{"seconds": at, f"store {unit}": value_at(at / 60)} for at in times]


def grows(samples):
    (trend,) = judge(samples)
    return trend.is_growth


@pytest.mark.parametrize("unit", UNITS)
@pytest.mark.parametrize(
    "value_at",
    [
        pytest.param(lambda _: 0, id="zero"),
        pytest.param(lambda minute: random.Random(minute).uniform(95, 105), id="noise"),
        pytest.param(lambda minute: min(minute, 15) * 10, id="warm-up"),
        pytest.param(lambda minute: 100 + minute % 2 * 10, id="sawtooth"),
        pytest.param(lambda minute: 1000 if minute > 58 else 100, id="spike"),
        pytest.param(lambda minute: 100 - minute, id="falling"),
    ],
)
def test_level_series_passes(unit, value_at):
    assert not grows(sampled(unit, value_at))


@pytest.mark.parametrize("unit", UNITS)
def test_linear_growth_is_reported(unit):
    assert grows(sampled(unit, lambda minute: 10 + minute))


def test_slow_leak_is_reported():
    assert grows(sampled("memory_mib", lambda minute: 50 + minute / 6))


def test_one_more_descriptor_passes():
    assert not grows(sampled("descriptors", lambda minute: 8 + (minute > 40)))


@pytest.mark.parametrize("minutes", [0, 3, 29])
def test_short_run_is_not_judged(minutes):
    assert judge(sampled("memory_mib", lambda _: 50, minutes)) is None


def test_series_with_few_samples_prevents_a_verdict():
    samples = sampled("memory_mib", lambda _: 50)
    samples[0]["inline GET median_ms"] = 1
    assert judge(samples) is None
