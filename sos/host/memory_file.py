"""Files that lie in memory alone: they reach no disk, need no room on one, and end with their last descriptor."""

from __future__ import annotations

import ctypes
import os
from typing import Final

_MFD_CLOEXEC: Final = 1


def new_memory_file(name: str) -> int:
    """The descriptor of an empty one (memfd_create(2)); ``name`` shows in /proc. Raises: OSError.

    From the C library: a Python that was built for an old Linux, as those of conda are, has no ``os.memfd_create``.
    """
    descriptor: int = ctypes.CDLL(None, use_errno=True).memfd_create(name.encode(), _MFD_CLOEXEC)
    if descriptor < 0:
        number = ctypes.get_errno()
        raise OSError(number, os.strerror(number))
    return descriptor
