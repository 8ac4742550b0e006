"""The token bucket, and the back-off of resync."""

import asyncio

import pytest

from sos.blob.rate_limit import BACKOFF_FACTOR, TokenBucket, average_throttle, resync_throttle
from tests.support.clock import ManualClock


def test_bucket_allows_a_short_burst_and_then_its_rate():
    clock = ManualClock()
    bucket = TokenBucket(clock, 1000)

    assert bucket.reserve(10) == 0
    assert bucket.reserve(500) == 0
    assert bucket.reserve(500) == pytest.approx(0.5)
    assert bucket.reserve(10) == pytest.approx(1.0)
    clock.advance(60)  # Idle time earns no more than one burst.
    assert bucket.reserve(10) == pytest.approx(0)
    assert bucket.reserve(100) == pytest.approx(0)
    assert bucket.reserve(1) == pytest.approx(0.1)


def test_resync_backs_off_only_while_the_disk_is_behind():
    clock = ManualClock()
    bucket = TokenBucket(clock, 1000)
    is_behind = iter([False, True, False])
    throttle = resync_throttle(bucket, lambda _: next(is_behind))

    delays_s = []
    for _ in range(3):
        asyncio.run(throttle(1000))
        delays_s.append(bucket.reserve(0))
        clock.advance(60)

    assert delays_s == pytest.approx([1, BACKOFF_FACTOR, 1], abs=0.02)


def test_an_average_rate_counts_the_last_bytes_and_credits_one_idle_second(monkeypatch):
    clock, waits_s = ManualClock(), []

    async def sleep(seconds):
        waits_s.append(seconds)

    monkeypatch.setattr(asyncio, "sleep", sleep)
    throttle = average_throttle(clock, 1000)
    asyncio.run(throttle(3000))
    clock.advance(60)
    asyncio.run(throttle(3000))
    asyncio.run(average_throttle(clock, 0)(3000))

    assert waits_s == pytest.approx([3, 2], abs=0.02)
