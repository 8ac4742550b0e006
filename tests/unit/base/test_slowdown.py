"""Timeouts stretch while CPU is short, and only then."""

import asyncio
import gc
import weakref

import pytest

from sos.base.timing.cpu_waits import CpuWaits
from sos.base.timing.slowdown import Slowdown


@pytest.mark.parametrize(("waited_s", "factor"), [(0, 1), (0.5, 1), (0.8, 4), (1, 10), (1.3, 10)])
def test_factor_rises_at_once_with_the_wait_for_a_cpu(waited_s, factor):
    measured = CpuWaits()
    measured.note(waited_s=waited_s, elapsed_s=1.0)
    assert measured.factor == pytest.approx(factor)


def test_factor_outlasts_a_short_break_and_ends_within_five_seconds():
    measured, factors = CpuWaits(), []
    measured.note(waited_s=1.0, elapsed_s=1.0)
    for _ in range(10):
        measured.note(waited_s=0.0, elapsed_s=0.5)
        factors.append(measured.factor)
    assert factors[0] > 5
    assert factors[-1] == 1


def test_no_timeout_is_stretched_beyond_30_seconds_or_shortened():
    slowdown = Slowdown()
    slowdown.cpu.factor = 10.0
    assert [slowdown.stretched(seconds) for seconds in (2, 10, 120)] == [20, 30, 120]


def test_running_timeout_is_stretched_and_still_expires():
    steps = []
    slowdown = Slowdown()

    async def wait():
        async with slowdown.timeout(0.001):
            slowdown.cpu.factor = 1000.0
            await asyncio.sleep(0.05)
            steps.append("outlasted")
            await asyncio.sleep(20)

    with pytest.raises(TimeoutError):
        asyncio.run(wait())
    assert steps == ["outlasted"]


def test_finished_timeout_does_not_keep_the_result_of_its_task():
    """A result can be a body of several MiB, and nodes seldom collect reference cycles."""

    async def read():
        async with Slowdown().timeout(60):
            return memoryview(b"body")

    async def is_released():
        body = weakref.ref(await asyncio.create_task(read()))
        await asyncio.sleep(0)
        return body() is None

    gc.disable()
    try:
        assert asyncio.run(is_released())
    finally:
        gc.enable()
