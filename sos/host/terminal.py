"""What a command needs to know about its standard streams."""

import io
import os
import select
import sys
from typing import Final, TextIO

if sys.platform == "win32":
    import ctypes
    import msvcrt

_ENABLE_VIRTUAL_TERMINAL_PROCESSING: Final = 4


def use_utf8_output() -> None:
    """Windows would encode redirected output in a code page that lacks most characters of keys."""
    if sys.platform == "win32" and "PYTHONIOENCODING" not in os.environ:
        for stream in (sys.stdout, sys.stderr):
            if isinstance(stream, io.TextIOWrapper):
                stream.reconfigure(encoding="utf-8", errors="backslashreplace")


def is_terminal(stream: TextIO | None) -> bool:
    if stream is None or not stream.isatty():
        return False
    if sys.platform == "win32":  # There ``isatty`` is also true for NUL.
        handle = ctypes.c_void_p(msvcrt.get_osfhandle(stream.fileno()))
        return bool(ctypes.windll.kernel32.GetConsoleMode(handle, ctypes.byref(ctypes.c_ulong())))
    return True


def enable_log_colors() -> None:
    """A Windows console would otherwise print the log's escape sequences as text."""
    if sys.platform == "win32" and is_terminal(sys.stderr):
        kernel = ctypes.windll.kernel32
        mode = ctypes.c_ulong()
        handle = ctypes.c_void_p(msvcrt.get_osfhandle(sys.stderr.fileno()))
        kernel.GetConsoleMode(handle, ctypes.byref(mode))
        kernel.SetConsoleMode(handle, mode.value | _ENABLE_VIRTUAL_TERMINAL_PROCESSING)


def is_background_job() -> bool:
    """Whether reading the terminal would stop this process, as under `timeout` in a script."""
    try:
        return sys.platform != "win32" and os.tcgetpgrp(sys.stdin.fileno()) != os.getpgrp()
    except OSError:  # Job control applies only to the controlling terminal.
        return False


def is_output_closed() -> bool:
    """Return whether the output is a pipe without a reader. Only Linux is known to report that."""
    if sys.platform != "linux":
        return False
    poller = select.poll()
    poller.register(1, 0)
    return any(flags & select.POLLERR for _, flags in poller.poll(0))
