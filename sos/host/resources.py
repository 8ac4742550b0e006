"""The limits that the system sets for this process."""

import ctypes
import os
import struct
import sys
from typing import Final

if sys.platform != "win32":
    import resource

_WINDOWS_FILES_MAX: Final = 8192  # The size of the C runtime's table of descriptors.
_MACOS_FILES_MAX: Final = 10_240  # OPEN_MAX. macOS may refuse more, whatever the hard limit is.
_MEMORY_STATUS: Final = struct.Struct("=I4xQ48x")  # MEMORYSTATUSEX: dwLength, ullTotalPhys


def open_files_max() -> int:
    """The current descriptor limit. It is not cached, because it can change at run time."""
    if sys.platform != "win32":
        return resource.getrlimit(resource.RLIMIT_NOFILE)[0]
    return _WINDOWS_FILES_MAX


def raise_open_files_limit() -> None:
    """Raise the descriptor limit as far as allowed, for this process and its children."""
    if sys.platform != "win32":
        soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
        most = min(hard, _MACOS_FILES_MAX) if sys.platform == "darwin" else hard
        if most > soft:
            resource.setrlimit(resource.RLIMIT_NOFILE, (most, hard))


def address_space_max() -> int | None:
    """The bytes that ``ulimit -v`` allows, or None. Only Linux enforces this limit."""
    if sys.platform == "linux":
        limit = resource.getrlimit(resource.RLIMIT_AS)[0]
        return None if limit == resource.RLIM_INFINITY else limit
    return None


def physical_memory_bytes() -> int:
    if sys.platform == "win32":
        status = ctypes.create_string_buffer(_MEMORY_STATUS.pack(_MEMORY_STATUS.size, 0))
        ctypes.windll.kernel32.GlobalMemoryStatusEx(status)
        return int(_MEMORY_STATUS.unpack_from(status)[1])
    return os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE")
