"""The real thread of the journal or apply."""

import asyncio
import threading
from functools import partial
from types import SimpleNamespace

import pytest

from sos.base.timing.clock import SystemClock
from sos.cluster.health.disk_worker import DiskWorker
from sos.link.disk_waits import DiskWaits


def new_worker(wake, *, is_slow):
    clock = SystemClock()
    return DiskWorker("test", clock, DiskWaits(clock), is_slow=lambda: is_slow, wake=wake)


@pytest.mark.parametrize("is_slow", [False, True])
def test_loop_runs_while_a_call_hangs(is_slow):
    async def scenario():
        woken = asyncio.Event()
        disk_answers = threading.Event()

        call = new_worker(woken.set, is_slow=is_slow).submit(disk_answers.wait)

        assert not call.done()
        disk_answers.set()
        await woken.wait()
        assert call.done()
        assert call.result() is True

    asyncio.run(scenario())


def test_only_a_fast_and_busy_disk_is_called_on_the_loop():
    clock = SimpleNamespace(now=1.0, monotonic=lambda: clock.now)

    def take(seconds):
        clock.now += seconds

    async def scenario():
        worker = DiskWorker("test", clock, DiskWaits(clock), is_slow=lambda: False, wake=print)

        def is_needed_after(durations):
            for seconds in durations:
                worker.run_here(partial(take, seconds))
            return worker.is_needed()

        assert is_needed_after([0.001] * 10)
        assert not is_needed_after([0.001] * 100)
        take(2.0)
        assert worker.is_needed()
        assert is_needed_after([0.3] + [0.001] * 100)

    asyncio.run(scenario())


def test_error_of_a_call_is_raised_on_the_loop(tmp_path):
    async def scenario():
        new_worker(lambda: None, is_slow=False).submit((tmp_path / "absent").stat).result()

    with pytest.raises(FileNotFoundError):
        asyncio.run(scenario())
