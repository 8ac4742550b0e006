"""What the host of a virtual machine does to times that are measured in it. Needs nothing but Python."""

from __future__ import annotations

import os
import struct
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from typing import Final

_WAKE_UP_LIMIT: Final = Path("/dev/cpu_dma_latency")  # microseconds, for as long as it is open


@contextmanager
def cores_awake() -> Iterator[None]:
    """Idle cores poll instead of halting, if this user may ask for that (Linux: "PM Quality Of Service Interface").

    A virtual core that halted waits for its host at each wake-up. On a busy host that doubled p99 of a calm cluster, and
    whatever was held against it looked harmless.
    """
    with ExitStack() as stack:
        with suppress(OSError):
            limit = stack.enter_context(_WAKE_UP_LIMIT.open("r+b", buffering=0))
            limit.write(struct.pack("i", 0))
        yield


class StealTime:
    """Time in which a core had work and the host ran something else (proc_stat(5): steal)."""

    def __init__(self) -> None:
        self._began_s, self._stolen_s = time.monotonic(), _stolen_s()

    def share(self) -> float:
        """Of all cores' time since this was made, 0 to 1."""
        stolen_s = (_stolen_s() - self._stolen_s) / (os.cpu_count() or 1)
        return stolen_s / (time.monotonic() - self._began_s)


def _stolen_s() -> float:
    try:
        ticks = int(Path("/proc/stat").read_text().split(maxsplit=9)[8])
    except OSError:
        return 0.0
    return ticks / os.sysconf("SC_CLK_TCK")
