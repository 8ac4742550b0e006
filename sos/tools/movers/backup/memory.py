"""Fits the work on a backup into the memory that is free.

A backup often runs in its node's container. It shares the node's memory limit there, and the kernel
kills one of the two if they exceed it together.
"""

from typing import Final

from sos.base.limits import MIB
from sos.base.text.units import format_bytes
from sos.host.memory.memory_budget import spare_memory_bytes

# The key derivation takes 64 MiB. Later, a single task takes about 40 MiB. The rest is for the
# node, which serves the data, and for the page cache, which holds a pack until it is on disk.
_NEEDED_BYTES: Final = 72 * MIB
# A further task takes about half of this, with what the allocator keeps for its threads. The rest
# is left for the node, which may grow meanwhile.
_TASK_BYTES: Final = 128 * MIB


def parallel_tasks(count_max: int) -> int:
    """Return how many packs or streams to work on at a time, from 1 to ``count_max``."""
    return max(1, min(count_max, 1 + (spare_memory_bytes() - _NEEDED_BYTES) // _TASK_BYTES))


def shortage_warning() -> str:
    """Return a warning if even one task at a time may not fit, or else ""."""
    spare_bytes = spare_memory_bytes()
    if spare_bytes >= _NEEDED_BYTES:
        return ""
    return (
        f"only {format_bytes(spare_bytes)} of memory is free, and this command may need "
        f"{format_bytes(_NEEDED_BYTES)} more, so the kernel may kill it or a node beside it: raise "
        "the memory limit, or run the command outside the node's container"
    )
