"""Uploads beyond what the disks finish wait, and are then refused before they cost a sync."""

import asyncio
import selectors
from functools import partial

from sos.base.errors import SlowDisk
from sos.service.replicas.write_window import WAIT_S_MAX, WRITES_MIN, WriteWindow


class SkippingSelector(selectors.SelectSelector):
    now_s = 0.0

    def select(self, timeout=None):
        self.now_s += timeout
        return []


def play(scenario):
    """Run ``scenario`` in simulated time."""
    selector = SkippingSelector()
    with asyncio.Runner(loop_factory=partial(asyncio.SelectorEventLoop, selector)) as runner:
        runner.get_loop().time = lambda: selector.now_s
        return runner.run(scenario())


class Store:
    def __init__(self, sync_s, *, parallel=1, is_slow=True):
        self.sync_s = sync_s
        self.syncs = 0
        self._disk = asyncio.Semaphore(parallel)
        self._window = WriteWindow(lambda: is_slow)

    async def _write(self, chunks):
        assert [chunk async for chunk in chunks] == [b"body"]
        self.syncs += 1
        async with self._disk:
            await asyncio.sleep(self.sync_s)

    async def put(self, client_s=0):
        """Return the duration of an upload, or None if it was refused."""

        async def body():
            await asyncio.sleep(client_s)
            yield b"body"

        now = asyncio.get_running_loop().time
        began_s = now()
        try:
            await self._window.run(self._write, body())
        except SlowDisk:
            return None
        return now() - began_s

    def burst(self, uploads, client_s=0):
        return asyncio.gather(*(self.put(client_s) for _ in range(uploads)))


def test_overload_is_refused_in_time_also_on_a_disk_that_was_fast():
    async def scenario():
        store = Store(0.001)
        await store.burst(256)
        await asyncio.sleep(30)
        store.sync_s = 0.9
        stored_s = list(filter(None, await store.burst(256)))
        assert len(stored_s) == store.syncs - 256 > WAIT_S_MAX / 0.9
        assert max(stored_s) < WAIT_S_MAX + 10
        assert await store.put() < 1

    play(scenario)


def test_fast_disk_soon_gets_all_uploads():
    async def scenario():
        store = Store(0.01, parallel=256)
        assert max(await store.burst(256)) < 0.1
        assert max(await store.burst(256)) < 0.011

    play(scenario)


def test_writes_that_wait_for_no_disk_cause_no_refusal():
    async def scenario():
        assert all(await Store(30, parallel=256, is_slow=False).burst(256))

    play(scenario)


def test_slow_clients_hold_no_slot_and_are_admitted_first():
    async def scenario():
        store = Store(0.9)
        slow = store.burst(2 * WRITES_MIN, client_s=5)
        await asyncio.sleep(1)
        assert await store.put() < 1
        assert not all(await store.burst(256))
        assert max(await slow) < WAIT_S_MAX

    play(scenario)


def test_cancelled_uploads_free_their_slots():
    async def scenario():
        store = Store(5, parallel=256)
        uploads = store.burst(3 * WRITES_MIN)
        await asyncio.sleep(1)
        uploads.cancel()
        await asyncio.gather(uploads, return_exceptions=True)
        assert max(await store.burst(WRITES_MIN)) < 6

    play(scenario)
