"""A wait for a CPU, for a thread or for the end of a pause does not count as a wait for a disk."""

import asyncio
import threading
from types import SimpleNamespace

import pytest

from sos.base.timing.cpu_waits import PAUSE_RESOLUTION_S, CpuWaits
from sos.base.timing.slowdown import Slowdown
from sos.blob.store.disk_threads import DiskThreads
from sos.cluster.health.disk_latency import SyncTimes, TimedDisk
from sos.cluster.health.disk_worker import DiskWorker
from sos.host.cpu.cpu_wait import MeasuredCpuWaits
from sos.host.storage.disk import SystemFile
from sos.link.disk_waits import DiskWaits, new_waits_memory
from tests.support.clock import ManualClock, VirtualLoop


def pause(clock, cpu, seconds):
    """Let the process miss a wake-up, as during SIGSTOP."""
    cpu.running.promise(PAUSE_RESOLUTION_S)
    clock.advance(seconds)
    cpu.running.promise(None)


def test_gateway_sees_no_long_call_of_a_paused_core():
    clock = ManualClock()
    memory = new_waits_memory()
    core = DiskWaits(clock, memory)
    gateway = DiskWaits(clock, memory)
    call = core.begin_call()
    core.cpu.running.promise(PAUSE_RESOLUTION_S)

    clock.advance(8)
    assert Slowdown(disk_wait_s=gateway.assumed_s).disk_stretched(2) == 2

    core.cpu.running.promise(None)
    clock.advance(3)  # From here on, the call does wait for the disk.
    assert gateway.unfinished_s() == pytest.approx(3, abs=0.1)
    assert core.end_call(call) == pytest.approx(3)


@pytest.mark.parametrize("is_pause", [True, False])
def test_only_a_long_call_of_a_running_core_marks_its_disk(is_pause):
    async def scenario():
        clock = ManualClock()
        waits = DiskWaits(clock)
        worker = DiskWorker("test", clock, waits, is_slow=lambda: False, wake=print)
        worker.run_here(lambda: pause(clock, waits.cpu, 5) if is_pause else clock.advance(5))
        return worker.is_disk_slow(), waits.known_s()

    assert asyncio.run(scenario()) == ((False, 0) if is_pause else (True, 5))


@pytest.fixture
def pool():
    clock = ManualClock()
    threads = DiskThreads(count=1, name="test", on_fatal=print, cpu=CpuWaits(clock))
    yield clock, threads
    threads.close()


def test_blob_job_that_the_loop_has_not_collected_is_not_behind(pool):
    clock, threads = pool

    async def scenario():
        has_run = threading.Event()
        job = threads.submit(has_run.set)
        assert has_run.wait(30)
        threads.close()  # This waits for the thread, and the loop does not run meanwhile.
        clock.advance(5)
        assert not threads.is_behind(1)
        await job

    asyncio.run(scenario())


@pytest.mark.parametrize("is_cpu_short", [True, False])
def test_queue_of_blob_jobs_counts_only_with_enough_cpu_and_a_hung_job_always(pool, is_cpu_short):
    clock, threads = pool
    threads.cpu.factor = 5.0 if is_cpu_short else 1.0
    is_queued, has_started, may_end = (threading.Event() for _ in range(3))

    def hang():
        has_started.set()
        may_end.wait(30)

    async def scenario():
        jobs = [threads.submit(is_queued.wait, 30), threads.submit(hang)]
        clock.advance(5)
        is_queued.set()
        assert has_started.wait(30)
        assert threads.is_behind(1) != is_cpu_short

        pause(clock, threads.cpu, 60)
        assert not threads.is_behind(30)
        clock.advance(30)
        assert threads.is_behind(30)
        may_end.set()
        await asyncio.gather(*jobs)

    asyncio.run(scenario())


def test_deadline_of_a_probe_outlasts_a_pause_and_still_expires():
    loop = VirtualLoop()
    cpu = CpuWaits(SimpleNamespace(monotonic=lambda: 1000 + loop.time()))

    async def scenario():
        loop.call_at(1, cpu.running.promise, PAUSE_RESOLUTION_S)
        loop.call_at(61, cpu.running.promise, None)
        with pytest.raises(TimeoutError):
            async with cpu.running_timeout(30):
                await asyncio.Event().wait()

    try:
        loop.run_until_complete(scenario())
    finally:
        loop.close()
    assert loop.time() == pytest.approx(90, abs=0.1)


def test_hung_call_is_found_although_every_wake_up_is_a_second_late(monkeypatch):
    clock = ManualClock()
    has_begun = threading.Event()
    is_found = threading.Event()

    def sleep_late(seconds):
        has_begun.wait(30)
        clock.advance(seconds + 1.0)
        if waits.unfinished_s() >= 30 and not is_found.is_set():
            found_at.append(clock.monotonic())
            waits.end_call(calls[0])
            is_found.set()

    monkeypatch.setattr("sos.host.cpu.cpu_wait.time", SimpleNamespace(monotonic=clock.monotonic))
    monkeypatch.setattr("sos.host.cpu.cpu_wait._sleep", sleep_late)
    monkeypatch.setattr("sos.base.timing.cpu_waits.SystemClock", lambda: clock)
    waits = DiskWaits(clock, cpu=MeasuredCpuWaits())
    began_at = clock.monotonic()
    found_at = []
    calls = []

    calls.append(waits.begin_call())
    has_begun.set()

    assert is_found.wait(30)
    assert 30 < found_at[0] - began_at < 90
    assert waits.cpu.is_short


class Queued(CpuWaits):
    """The test decides when the thread waits on a run queue. Readings of that are counted."""

    def __init__(self, clock):
        super().__init__(clock)
        self.clock = clock
        self.waited_s = 0.0
        self.readings = 0

    def wait(self, seconds):
        self.clock.advance(seconds)
        self.waited_s += seconds

    def thread_waited_s(self):
        self.readings += 1
        return self.waited_s


@pytest.mark.parametrize(("sync_s", "readings"), [(0.0001, 1), (0.002, 2), (3.0, 2)])
def test_sync_within_a_measured_step_shares_its_readings(sync_s, readings):
    clock = ManualClock()
    waits = DiskWaits(clock, cpu=(cpu := Queued(clock)))

    def sync():
        clock.advance(sync_s)
        return waits.unfinished_s()

    (unfinished_s, inner_s), outer_s = waits.measure(lambda: waits.measure(sync))

    assert [unfinished_s, inner_s, outer_s, waits.finished_s()] == pytest.approx([sync_s] * 4)
    assert (cpu.readings, waits.unfinished_s()) == (readings, 0)


@pytest.mark.parametrize("before_s", [0.0, 0.0004, 0.1])
@pytest.mark.parametrize("during_s", [0.0, 0.0004, 0.1])
def test_wait_for_a_cpu_neither_shortens_a_sync_nor_adds_a_millisecond(before_s, during_s):
    clock = ManualClock()
    waits = DiskWaits(clock, cpu=(cpu := Queued(clock)))

    def sync():
        clock.advance(0.002)
        cpu.wait(during_s)

    def step():
        cpu.wait(before_s)
        return waits.measure(sync)[1]

    for took_s in waits.measure(step):
        assert 0.002 - 1e-9 <= took_s < 0.003


class BusyJustNow(CpuWaits):
    """The witness has been punctual, except that its last wake-up waited 6 ms for the lock."""

    def latest_lock_wait_s(self):
        return 0.006


@pytest.mark.parametrize(("usual_s", "is_fast"), [(0.0005, True), (0.008, False)])
def test_one_late_wake_up_changes_the_class_of_no_disk(tmp_path, monkeypatch, usual_s, is_fast):
    """Syncs of 8 ms are new for the fast disk, and a thread that just became busy explains them."""
    clock = ManualClock()
    times = SyncTimes(clock, cpu=BusyJustNow(clock))
    for _ in range(8):
        times.note(usual_s)
    file = TimedDisk(times).create(str(tmp_path / "file"))
    monkeypatch.setattr(SystemFile, "fsync", lambda _: clock.advance(0.008))

    for _ in range(8):
        file.fsync()

    file.close()
    assert times.is_fast == is_fast
