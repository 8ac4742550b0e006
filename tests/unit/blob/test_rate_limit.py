"""The token bucket, and the back-off of resync."""

import asyncio

import pytest

from sos.base.clock import ManualClock
from sos.blob.rate_limit import BACKOFF_FACTOR, TokenBucket, resync_throttle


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
