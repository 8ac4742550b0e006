"""Declares calls of the Windows API that raise the OSError which a POSIX call would raise."""

import ctypes
import errno
import os
import sys
from collections.abc import Callable
from typing import Any, Final

assert sys.platform == "win32"

_Type = type[Any]

# Python reports these as EINVAL or EACCES, which would hide a full or failing disk.
_ERRNOS: Final = {
    19: errno.EROFS,  # ERROR_WRITE_PROTECT
    23: errno.EIO,  # ERROR_CRC
    33: errno.EAGAIN,  # ERROR_LOCK_VIOLATION
    39: errno.ENOSPC,  # ERROR_HANDLE_DISK_FULL
    483: errno.EIO,  # ERROR_DEVICE_HARDWARE_ERROR
    1117: errno.EIO,  # ERROR_IO_DEVICE
    1295: errno.ENOSPC,  # ERROR_DISK_QUOTA_EXCEEDED
    1392: errno.EIO,  # ERROR_FILE_CORRUPT
    1393: errno.EIO,  # ERROR_DISK_CORRUPT
    1450: errno.ENOMEM,  # ERROR_NO_SYSTEM_RESOURCES
}


def declare(name: str, *arguments: _Type, result: _Type = ctypes.c_int) -> Callable[..., Any]:
    """Return the function called ``library.Function``."""
    library, function = name.split(".")
    prototype = ctypes.WINFUNCTYPE(result, *arguments, use_last_error=True)
    return prototype((function, ctypes.WinDLL(library)))


def check(succeeded: object, path: str | os.PathLike[str] | None = None, code: int = 0) -> None:
    """Unless a call has succeeded, raise the error ``code`` or this thread's last error."""
    if succeeded:
        return
    code = code or ctypes.get_last_error()
    text = ctypes.FormatError(code).rstrip(". ")
    name = path and os.fspath(path)
    raise OSError(_ERRNOS[code], text, name) if code in _ERRNOS else OSError(0, text, name, code)
