"""Tunes the C allocator for large buffers."""

from __future__ import annotations

import ctypes
import sys
from typing import Final

from sos.base.limits import MIB

# The parameters of mallopt(3).
_M_TRIM_THRESHOLD: Final = -1
_M_MMAP_THRESHOLD: Final = -3


def reuse_large_buffers() -> None:
    """Make glibc reuse freed buffers, where it would unmap them and fault new pages in.

    The process then keeps its peak memory, so this suits a command and not a server.
    """
    mallopt = getattr(ctypes.CDLL(None), "mallopt", None) if sys.platform == "linux" else None
    if mallopt is not None:  # musl has none
        mallopt(_M_MMAP_THRESHOLD, 32 * MIB)
        mallopt(_M_TRIM_THRESHOLD, 256 * MIB)
