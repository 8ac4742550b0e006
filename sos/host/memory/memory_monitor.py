"""Watches a gateway's resident memory, and returns free heap memory to the kernel.

The C library keeps the memory that a burst of requests has freed, because its heap shrinks only
from the end, where a small object usually survives. After a mixed load, that can be a quarter of
the gateway's memory.
"""

import asyncio
import ctypes
import gc
import mmap
import os
import struct
import sys
import time
from collections.abc import Callable
from contextlib import suppress
from math import inf
from typing import Final

from sos.base.reporting.telemetry import log
from sos.base.timing.ticks import until_tick_s

TRIM_INTERVAL_S: Final = 2.0  # Trimming blocks the event loop for a millisecond or two.
_SHORT_TRIM_INTERVAL_S: Final = (
    1.0  # With a garbage collection, trimming takes tens of milliseconds.
)
_WINDOWS_USAGE: Final = struct.Struct("8x8N")  # PROCESS_MEMORY_COUNTERS
_MACOS_USAGE: Final = struct.Struct("=72xQ16x")  # rusage_info_v0.ri_phys_footprint


class MemoryMonitor:
    """Reports a shortage when this process uses more than ``short_at_bytes``.

    ``forget`` releases the pooled buffers that were not needed since its last call.
    """

    def __init__(self, short_at_bytes: int, forget: Callable[[], None]) -> None:
        self._short_at_bytes = short_at_bytes
        self._forget = forget
        self._trim: Callable[[ctypes.c_size_t], int] | None = None
        if sys.platform == "linux":
            self._trim = getattr(ctypes.CDLL(None), "malloc_trim", None)  # Only glibc has it.
            # The file stays open, because descriptors may run out together with memory.
            self._figures = os.open("/proc/self/statm", os.O_RDONLY | os.O_CLOEXEC)
        elif sys.platform == "darwin":
            self._read_usage = getattr(ctypes.CDLL(None), "proc_pid_rusage", None)
        self._collected_at = -inf
        self._last_bytes = 0

    def close(self) -> None:
        if sys.platform == "linux":
            os.close(self._figures)

    async def trim_periodically(self) -> None:
        """Trim the heap periodically until cancelled.

        The collector counts objects and not bytes, so it may ignore a few cycles that keep large
        buffers. Above the limit, they are collected here.
        """
        while True:
            await asyncio.sleep(until_tick_s(TRIM_INTERVAL_S))
            if self._held_bytes() > self._short_at_bytes:
                self._collect_if_due()
            self._trim_now()

    def is_short(self) -> bool:
        """Return whether new work should be rejected. This takes microseconds unless it is true."""
        if self._held_bytes() <= self._short_at_bytes:
            return False
        if not self._collect_if_due():
            return True
        self._forget()  # The trim then finds no buffer needed, so that none causes a rejection.
        self._trim_now()
        held_bytes = self._held_bytes()
        if held_bytes > self._short_at_bytes:
            log.warning("gateway.memory.short", bytes=held_bytes, bytes_max=self._short_at_bytes)
        return held_bytes > self._short_at_bytes

    def _collect_if_due(self) -> bool:
        if time.monotonic() - self._collected_at < _SHORT_TRIM_INTERVAL_S:
            return False
        gc.collect()
        self._collected_at = time.monotonic()
        return True

    def _trim_now(self) -> None:
        self._forget()
        if self._trim is not None:
            self._trim(ctypes.c_size_t(0))

    def _held_bytes(self) -> int:
        """Return the resident size without file-backed pages, which the kernel can reclaim.

        See proc_pid_statm(5).
        """
        if sys.platform == "linux":
            with suppress(OSError):  # If the kernel lacks memory for this read, use the last value.
                _, resident, of_files, *_ = os.pread(self._figures, 128, 0).split()
                self._last_bytes = (int(resident) - int(of_files)) * mmap.PAGESIZE
        elif sys.platform == "win32":
            usage = ctypes.create_string_buffer(_WINDOWS_USAGE.size)
            this_process = ctypes.c_void_p(-1)
            ctypes.windll.kernel32.K32GetProcessMemoryInfo(this_process, usage, len(usage))
            _, resident, *_, private, _ = _WINDOWS_USAGE.unpack(usage)
            self._last_bytes = int(min(resident, private))
        elif sys.platform == "darwin" and self._read_usage is not None:
            usage = ctypes.create_string_buffer(_MACOS_USAGE.size)
            self._read_usage(os.getpid(), 0, usage)
            self._last_bytes = int(_MACOS_USAGE.unpack(usage)[0])
        return self._last_bytes
