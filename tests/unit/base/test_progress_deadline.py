"""Awaited work times out only when its position stops changing."""

import asyncio

import pytest

from sos.base.timing.progress_deadline import progress_timeout
from tests.support.clock import VirtualLoop


def work_through(positions):
    async def work():
        async with progress_timeout(10, 0) as record_position:
            for position in positions:
                await asyncio.sleep(6)
                record_position(position)

    with asyncio.Runner(loop_factory=VirtualLoop) as runner:
        runner.run(work())


def test_only_a_new_position_extends_the_timeout():
    work_through([1, 2, 3, 4])
    with pytest.raises(TimeoutError):
        work_through([1, 2, 2, 3])
