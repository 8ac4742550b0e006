"""The memory of a gateway as the kernel counts it: gives back what is free, and tells when it is short.

The C library keeps what a burst of requests left free: its heap shrinks only from the end, where something small mostly
lives on. After a load of mixed bodies that is a quarter of a gateway.
"""

from __future__ import annotations

import asyncio
import ctypes
import gc
import os
import time
from collections.abc import Callable
from contextlib import suppress
from math import inf
from typing import Final

from sos.base.telemetry import log

_EVERY_S: Final = 15.0  # it takes a millisecond or two, in which nobody is answered
_SHORT_EVERY_S: Final = 1.0  # with a collection of cycles it takes some tens
_PAGE_BYTES: Final = os.sysconf("SC_PAGE_SIZE")


class FreeMemory:
    """Of this process, which is short of memory above ``short_at_bytes``. ``forget`` lets go of what it did not need of late."""

    def __init__(self, short_at_bytes: int, forget: Callable[[], None]) -> None:
        self._short_at_bytes = short_at_bytes
        self._forget = forget
        # It is glibc's: another C library has no such call.
        self._trim = getattr(ctypes.CDLL(None), "malloc_trim", None)
        # Kept open: descriptors may be short at the same time.
        self._figures = os.open("/proc/self/statm", os.O_RDONLY | os.O_CLOEXEC)
        self._collected_at = -inf
        self._last_bytes = 0

    def close(self) -> None:
        os.close(self._figures)

    async def give_back(self) -> None:
        """For ever; ends by cancellation."""
        while True:
            await asyncio.sleep(_EVERY_S)
            self._give_back()

    def is_short(self) -> bool:
        """Whether nothing more should begin. Some microseconds, unless it is."""
        if self._held_bytes() <= self._short_at_bytes:
            return False
        if time.monotonic() - self._collected_at < _SHORT_EVERY_S:
            return True
        gc.collect()
        self._give_back()
        self._collected_at = time.monotonic()
        held_bytes = self._held_bytes()
        if held_bytes > self._short_at_bytes:
            log.warning("gateway.memory.short", bytes=held_bytes, bytes_max=self._short_at_bytes)
        return held_bytes > self._short_at_bytes

    def _give_back(self) -> None:
        self._forget()
        if self._trim is not None:
            self._trim(ctypes.c_size_t(0))

    def _held_bytes(self) -> int:
        """Without pages of files, such as the catalog's: the kernel can take those back (proc_pid_statm(5))."""
        with suppress(OSError):  # the kernel may lack memory for the answer: the last one stands
            _, resident, of_files, *_ = os.pread(self._figures, 128, 0).split()
            self._last_bytes = (int(resident) - int(of_files)) * _PAGE_BYTES
        return self._last_bytes
