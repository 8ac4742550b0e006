"""Measures how much of this process's virtual address space a file mapping can take.

Two things limit it: ``RLIMIT_AS`` (``ulimit -v``), and the width of the hardware's addresses
(512 GiB with 39 bits).
"""

import mmap
import sys
import time
from pathlib import Path
from typing import Final

from sos.base.limits import MIB
from sos.host.resources import address_space_max

# Left unmapped under RLIMIT_AS, for the heap and for the stacks of new threads.
RESERVE_BYTES: Final = 256 * MIB
# Windows cannot map beyond the end of a file, so there a map takes its whole size on the disk.
MAPS_EXTEND_FILES: Final = sys.platform == "win32"
_TRIAL_BYTES: Final = 1024 * MIB
_TRIAL_S_MAX: Final = 0.0005  # A kernel takes microseconds, whatever the size.
_TRIALS: Final = 5


def are_large_maps_free() -> bool:
    """Whether the unused part of a mapping costs nothing.

    An emulator such as QEMU keeps a record of every page, which takes minutes and gigabytes for a
    mapping of terabytes. It does not identify itself, so a small mapping is timed.
    """
    if MAPS_EXTEND_FILES:
        return False
    for _ in range(_TRIALS):
        started_s = time.thread_time()
        if can_map(_TRIAL_BYTES) and time.thread_time() - started_s < _TRIAL_S_MAX:
            return True
    return False


def can_map(size_bytes: int, *, replaced_bytes: int = 0) -> bool:
    """Whether a mapping of ``size_bytes`` fits, in place of an existing one of ``replaced_bytes``.

    Raises: OSError.
    """
    limit = _enforced_limit()
    if limit is not None:
        free_bytes = limit - _mapped_bytes() - RESERVE_BYTES
        if size_bytes > free_bytes:
            # A trial mapping beside the replaced one would starve other threads.
            return size_bytes - replaced_bytes <= free_bytes
    try:
        # An inaccessible mapping takes addresses, but no memory and no swap.
        if sys.platform != "win32":  # There the disk is the limit.
            mmap.mmap(-1, size_bytes, flags=mmap.MAP_PRIVATE, prot=0).close()
    except OSError, OverflowError:
        return False
    return True


def describe_exhaustion(needed_bytes: int) -> str:
    """The error message for a catalog whose map of ``needed_bytes`` does not fit."""
    if MAPS_EXTEND_FILES:
        return f"cannot extend the catalog to {needed_bytes // MIB} MiB: free some disk space"
    limit = _enforced_limit()
    cause = f"the address space is exhausted: cannot map {needed_bytes // MIB} MiB for the catalog"
    if limit is None:
        return f"{cause}; use a kernel with wider virtual addresses"
    return f"{cause}; raise the limit of {limit // MIB} MiB (`ulimit -v`, or LimitAS= in systemd)"


def _enforced_limit() -> int | None:
    return address_space_max() if sys.platform == "linux" else None


def _mapped_bytes() -> int:
    return int(Path("/proc/self/statm").read_bytes().split()[0]) * mmap.PAGESIZE
