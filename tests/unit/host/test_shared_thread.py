"""Short calls share a thread, and slow calls do not wait for each other."""

import asyncio
import threading
from functools import partial

import pytest

from sos.host.cpu import shared_thread
from sos.host.cpu.shared_thread import SharedThread


@pytest.fixture
def never_slow(monkeypatch):
    monkeypatch.setattr(shared_thread, "_SHARED_S", 3600)


def run_together(calls):
    async def run():
        thread = SharedThread()
        return await asyncio.gather(*map(thread.run, calls), return_exceptions=True)

    return asyncio.run(run())


@pytest.mark.usefixtures("never_slow")
def test_calls_of_one_iteration_share_a_thread():
    (used,) = set(run_together([threading.get_ident] * 50))

    assert used != threading.get_ident()


@pytest.mark.usefixtures("never_slow")
def test_each_caller_gets_its_own_result_or_error():
    first, failed, last = run_together([partial(int, text) for text in ("1", "two", "3")])

    assert (first, type(failed), last) == (1, ValueError, 3)


def test_calls_after_a_slow_one_run_in_parallel_and_once(monkeypatch):
    monkeypatch.setattr(shared_thread, "_SHARED_S", -1)
    meeting = threading.Barrier(3, timeout=30)
    slow_calls = []

    _, *places = run_together([partial(slow_calls.append, 1), *[meeting.wait] * 3])

    assert (slow_calls, sorted(places)) == ([1], [0, 1, 2])


@pytest.mark.usefixtures("never_slow")
def test_cancelled_caller_does_not_cancel_the_others():
    async def run():
        thread = SharedThread()
        gate = threading.Event()
        cancelled = asyncio.create_task(thread.run(partial(gate.wait, 30)))
        other = asyncio.create_task(thread.run(lambda: "done"))
        await asyncio.sleep(0)
        cancelled.cancel()
        gate.set()
        return await other, await thread.run(lambda: "later")

    assert asyncio.run(run()) == ("done", "later")
