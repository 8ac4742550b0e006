"""Anonymous in-memory files. They use no disk space and vanish with their last descriptor."""

import ctypes
import os
from typing import Final

_MFD_CLOEXEC: Final = 1


def new_memory_file(name: str) -> int:
    """Create an empty file with memfd_create(2). ``name`` appears in /proc. Raises: OSError.

    This calls libc, because Python builds for old Linux versions, such as conda's, lack
    ``os.memfd_create``.
    """
    descriptor: int = ctypes.CDLL(None, use_errno=True).memfd_create(name.encode(), _MFD_CLOEXEC)
    if descriptor < 0:
        number = ctypes.get_errno()
        raise OSError(number, os.strerror(number))
    return descriptor
