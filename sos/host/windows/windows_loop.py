"""A selector loop for Windows that takes any number of sockets, and that signals wake up.

The default loop of Windows lacks ``add_reader``, and reads ahead of a paused connection.
"""

import asyncio
import ctypes
import errno
import select
import selectors
import signal
import sys
import threading
from typing import Final

assert sys.platform == "win32"

_WINSOCK: Final = ctypes.WinDLL("ws2_32", use_last_error=True)


class WindowsLoop(asyncio.SelectorEventLoop):
    def __init__(self) -> None:
        super().__init__(_Selector())

    def run_forever(self) -> None:
        if threading.current_thread() is not threading.main_thread():
            super().run_forever()
            return
        # Ctrl-C does not interrupt Winsock's select, so it must write to the loop's own socket.
        wakeup = self._csock.fileno()  # type: ignore[attr-defined]
        former = signal.set_wakeup_fd(wakeup, warn_on_full_buffer=False)
        try:
            super().run_forever()
        finally:
            signal.set_wakeup_fd(former)


class _Selector(selectors.SelectSelector):
    """Calls Winsock directly. The limit of 512 sockets is only in Python's ``select``."""

    def _select(
        self, readers: set[int], writers: set[int], _: object, timeout_s: float | None = None
    ) -> tuple[list[int], list[int], list[int]]:
        """Like ``select.select``, but remove closed sockets from ``readers`` and ``writers``."""
        # An fd_set is a count and then the sockets. The third set reports failed connects.
        sets = [
            (ctypes.c_size_t * (len(sockets) + 1))(len(sockets), *sockets)
            for sockets in (readers, writers, writers)
        ]
        timeval = None
        if timeout_s is not None:
            timeval = (ctypes.c_long * 2)(*divmod(round(timeout_s * 1e6), 1_000_000))
        if _WINSOCK.select(0, *sets, timeval) < 0:
            code = ctypes.get_last_error()
            closed = {sock for sock in readers | writers if _is_closed(sock)}
            if not closed:
                raise ctypes.WinError(code)
            # Forget them, as epoll does. One connection must not stop the loop.
            readers -= closed
            writers -= closed
            return [], [], []
        readable, writable, failed = (ready[1 : ready[0] + 1] for ready in sets)
        return readable, writable + failed, []


def _is_closed(sock: int) -> bool:
    try:
        select.select([sock], [], [], 0)
    except OSError as error:
        return error.errno == errno.ENOTSOCK
    return False
