"""Measures how much of this process's virtual address space a file mapping can take.

Two things limit it: ``RLIMIT_AS`` (``ulimit -v``), and the width of the hardware's addresses
(512 GiB with 39 bits).
"""

from __future__ import annotations

import ctypes
import mmap
import os
import resource
from pathlib import Path
from typing import Final

from sos.base.limits import MIB

# Left unmapped under RLIMIT_AS, for the heap and for the stacks of new threads.
RESERVE_BYTES: Final = 256 * MIB
_ARENAS_MAX: Final = 2
_M_ARENA_MAX: Final = -8  # from <malloc.h>


def limit_malloc_arenas() -> None:
    """Under ``RLIMIT_AS``, keep glibc from taking the addresses that the catalog needs.

    glibc reserves 64 MiB for the arena of each thread, for up to eight arenas per core. Call this
    before any thread or child process starts. An operator's own ``MALLOC_ARENA_MAX`` is kept.
    """
    limit, _ = resource.getrlimit(resource.RLIMIT_AS)
    if limit == resource.RLIM_INFINITY or "MALLOC_ARENA_MAX" in os.environ:
        return
    os.environ["MALLOC_ARENA_MAX"] = str(_ARENAS_MAX)  # for children that exec
    if (mallopt := getattr(ctypes.CDLL(None), "mallopt", None)) is not None:  # musl has none
        mallopt(_M_ARENA_MAX, _ARENAS_MAX)


def can_map(size_bytes: int, *, replaced_bytes: int = 0) -> bool:
    """Whether a mapping of ``size_bytes`` fits, in place of an existing one of ``replaced_bytes``.

    Raises: OSError.
    """
    limit, _ = resource.getrlimit(resource.RLIMIT_AS)
    if limit != resource.RLIM_INFINITY:
        free_bytes = limit - _mapped_bytes() - RESERVE_BYTES
        if size_bytes > free_bytes:
            # A trial mapping beside the replaced one would starve other threads.
            return size_bytes - replaced_bytes <= free_bytes
    try:
        # An inaccessible mapping takes addresses, but no memory and no swap.
        mmap.mmap(-1, size_bytes, flags=mmap.MAP_PRIVATE, prot=0).close()
    except (OSError, OverflowError):
        return False
    return True


def describe_exhaustion(needed_bytes: int) -> str:
    """The error message for a catalog whose map of ``needed_bytes`` does not fit."""
    limit, _ = resource.getrlimit(resource.RLIMIT_AS)
    cause = f"the address space is exhausted: cannot map {needed_bytes // MIB} MiB for the catalog"
    if limit == resource.RLIM_INFINITY:
        return f"{cause}; use a kernel with wider virtual addresses"
    return f"{cause}; raise the limit of {limit // MIB} MiB (`ulimit -v`, or LimitAS= in systemd)"


def _mapped_bytes() -> int:
    return int(Path("/proc/self/statm").read_bytes().split()[0]) * mmap.PAGESIZE
