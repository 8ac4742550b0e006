"""Reduces and measures a hypervisor's effect on timings. Uses only the standard library."""

import os
import struct
import sys
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from typing import Final

# Limits wake-up latency, in microseconds, while the file is open.
_WAKE_UP_LIMIT: Final = Path("/dev/cpu_dma_latency")


@contextmanager
def cores_awake() -> Iterator[None]:
    """Make idle cores poll instead of halting, if permitted (Linux PM QoS interface).

    A halted virtual core waits for its host at each wake-up. On a busy host that doubles the
    baseline p99, which hides regressions.
    """
    with ExitStack() as stack:
        with suppress(OSError):
            limit = stack.enter_context(_WAKE_UP_LIMIT.open("r+b", buffering=0))
            limit.write(struct.pack("i", 0))
        yield


class StealTime:
    """Measures the time in which a runnable core waited for the host (steal in proc_stat(5))."""

    def __init__(self) -> None:
        self._began_s, self._stolen_s = time.monotonic(), _stolen_s()

    def share(self) -> float:
        """Return the stolen share of all cores' time since construction, from 0 to 1."""
        stolen_s = (_stolen_s() - self._stolen_s) / (os.cpu_count() or 1)
        return stolen_s / (time.monotonic() - self._began_s)


def _stolen_s() -> float:
    if sys.platform != "linux":
        return 0.0
    try:
        ticks = int(Path("/proc/stat").read_text().split(maxsplit=9)[8])
    except OSError:
        return 0.0
    return ticks / os.sysconf("SC_CLK_TCK")
