"""Memory that a burst has freed is returned to the kernel."""

import asyncio
import gc
import os
import platform
import subprocess
import sys
import tracemalloc
from collections.abc import Callable
from contextlib import closing
from pathlib import Path

import pytest

from sos.base.limits import BLOCK_BYTES, GIB, MIB
from sos.blob.store.buffers import aligned_buffer, forget_unneeded, size_pool
from sos.host.memory import memory_monitor


def _resident_kib() -> int:
    lines = Path("/proc/self/status").read_text().splitlines()
    return next(int(line.split()[1]) for line in lines if line.startswith("RssAnon"))


@pytest.fixture
def trim_periodically(monkeypatch: pytest.MonkeyPatch) -> Callable[[], None]:
    """Run one of the gateway's periodic trims."""
    monkeypatch.setattr(memory_monitor, "TRIM_INTERVAL_S", 0.0)

    def once() -> None:
        done = False

        def forget() -> None:
            nonlocal done
            if not done:
                forget_unneeded()
            done = True

        async def wait() -> None:
            memory = memory_monitor.MemoryMonitor(0, forget)
            task = asyncio.get_running_loop().create_task(memory.trim_periodically())
            for _ in range(5):
                await asyncio.sleep(0)
            task.cancel()
            memory.close()

        asyncio.run(wait())

    return once


def test_fragmented_free_memory_is_returned(trim_periodically: Callable[[], None]) -> None:
    """P18: 60 MiB are free, but a small allocation after them keeps the heap from shrinking."""
    pieces = [bytearray(b"x" * 20_000) for _ in range(6_000)]
    kept = pieces[::2]
    del pieces
    before = _resident_kib()
    trim_periodically()
    assert before - _resident_kib() > 30 * 1024
    assert len(kept) == 3_000


def test_buffers_in_cycles_are_freed_above_the_limit(trim_periodically):
    gc.disable()
    try:
        cycle = [bytearray(b"x") * (60 * BLOCK_BYTES)]
        cycle.append(cycle)
        del cycle
        before = _resident_kib()
        trim_periodically()
        assert before - _resident_kib() > 30 * 1024
    finally:
        gc.enable()


def test_unused_pooled_buffers_are_freed(trim_periodically: Callable[[], None]) -> None:
    """P18: buffers from a past burst are freed. Those in use stay, as fresh memory is slow."""
    trim_periodically()
    _fill_blocks(7)
    before = _resident_kib()
    trim_periodically()
    assert before - _resident_kib() < 3 * 1024  # The buffers were needed since the last trim.
    for _ in range(3):
        _fill_blocks(1)
    trim_periodically()
    assert before - _resident_kib() > 5 * BLOCK_BYTES // 1024


@pytest.fixture
def empty_pool():
    forget_unneeded()
    forget_unneeded()
    yield
    size_pool(0)


@pytest.mark.parametrize(
    ("upload_bytes", "kept_mib"), [(32 * MIB, 16), (160 * MIB, 40), (4 * GIB, 96)]
)
def test_pool_of_blocks_follows_the_budget(empty_pool, upload_bytes, kept_mib):
    size_pool(upload_bytes)
    tracemalloc.start()
    try:
        _fill_blocks(110)
        assert tracemalloc.get_traced_memory()[0] / MIB == pytest.approx(kept_mib, abs=1.5)
    finally:
        tracemalloc.stop()


def test_pooled_buffers_cause_no_shortage(empty_pool):
    size_pool(4 * GIB)
    with closing(memory_monitor.MemoryMonitor(0, forget_unneeded)) as trimming:
        assert trimming.is_short()
    memory = memory_monitor.MemoryMonitor(_resident_kib() * 1024 + 30 * MIB, forget_unneeded)
    _fill_blocks(60)

    assert not memory.is_short()
    memory.close()


def _fill_blocks(count: int) -> None:
    """Allocate and fill the given number of blocks at once."""
    blocks = [aligned_buffer(BLOCK_BYTES) for _ in range(count)]
    for block in blocks:
        block[:] = b"x" * BLOCK_BYTES


def test_failed_statm_read_keeps_the_last_value(tmp_path: Path) -> None:
    """P18: the connection sweep and every new connection call this, and must not fail."""
    memory = memory_monitor.MemoryMonitor(0, lambda: None)
    assert memory.is_short()
    unreadable = os.open(tmp_path, os.O_RDONLY)
    os.dup2(unreadable, memory._figures)
    os.close(unreadable)

    assert memory.is_short()

    memory.close()


_BURST_IN_THREADS = """
import ctypes, threading
from sos.host.memory.allocator import reuse_large_buffers, use_one_arena
from tests.unit.host.test_memory_monitor import _resident_kib
use_one_arena()
reuse_large_buffers()
barrier = threading.Barrier(8)
def work():
    block = b"x" * (4 << 20)
    barrier.wait()
before_kib = _resident_kib()
threads = [threading.Thread(target=work) for _ in range(8)]
[thread.start() for thread in threads]
[thread.join() for thread in threads]
ctypes.CDLL(None).malloc_trim(0)
print(_resident_kib() - before_kib)
"""


@pytest.mark.skipif(platform.libc_ver()[0] != "glibc", reason="only glibc has arenas")
def test_memory_that_threads_have_freed_is_returned(monkeypatch: pytest.MonkeyPatch) -> None:
    def kept_mib() -> float:
        return int(subprocess.check_output([sys.executable, "-c", _BURST_IN_THREADS])) / 1024

    monkeypatch.setenv("MALLOC_ARENA_MAX", "16")  # The operator's choice holds.
    assert kept_mib() > 16
    monkeypatch.delenv("MALLOC_ARENA_MAX")
    assert kept_mib() < 4
