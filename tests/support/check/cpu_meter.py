"""Measures the CPU time of this process and all that it has started."""

import os
import sys
from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path
from typing import Final


class CpuMeter:
    def __init__(self) -> None:
        self.orphans_s = 0.0

    def total_s(self) -> float:
        if sys.platform != "linux":
            return sum(os.times()[:4])  # This omits running children, and on Windows all children.
        return self.orphans_s + _tree_cpu_s(os.getpid())

    def add_orphans(self, pids: Iterable[int]) -> None:
        """Count processes whose parent is about to be killed, and so will never reap them."""
        self.orphans_s += sum(map(_tree_cpu_s, pids))


CPU_METER: Final = CpuMeter()


def _tree_cpu_s(pid: int) -> float:
    """Return the CPU time of a process and its descendants, whether running or reaped."""
    total_s = 0.0
    with suppress(OSError):  # The process may exit at any time.
        fields = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
        total_s = sum(map(int, fields[11:15])) / os.sysconf("SC_CLK_TCK")
        for thread in os.listdir(f"/proc/{pid}/task"):
            with suppress(OSError):
                children = Path(f"/proc/{pid}/task/{thread}/children").read_text().split()
                total_s += sum(_tree_cpu_s(int(child)) for child in children)
    return total_s
