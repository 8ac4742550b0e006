"""The signals that stop a process, and the exit codes of a process that crashed or was killed."""

import asyncio
import os
import signal
import sys
from collections.abc import Callable
from typing import Final

_NTSTATUS_ERROR: Final = 0xC000_0000  # An unhandled exception exits with its status.
_NTSTATUS_CONTROL_C: Final = 0xC000_013A
_NTSTATUS_END: Final = 0xD000_0000

if sys.platform == "win32":
    STOP_SIGNALS: Final = (signal.SIGINT, signal.SIGTERM, signal.SIGBREAK)
else:
    STOP_SIGNALS: Final = (signal.SIGINT, signal.SIGTERM)
    STOP_ORDER: Final = signal.SIGUSR1  # A supervisor's order to stop. No service manager sends it.


def on_stop_signal(callback: Callable[[int], object], *, hangup: bool = False) -> None:
    """Have the running loop call ``callback`` with the number of each stop signal.

    ``hangup`` adds the closing of the terminal, except under nohup.
    """
    loop = asyncio.get_running_loop()
    if sys.platform == "win32":

        def forward(number: int, _frame: object) -> None:
            if loop.is_closed():  # No callback can run any more, so interrupt the main thread.
                raise KeyboardInterrupt
            loop.call_soon_threadsafe(callback, number)

        for number in STOP_SIGNALS:
            signal.signal(number, forward)
        # A send to the loop's socket can fail while a thread wakes the loop, which is harmless.
        signal.set_wakeup_fd(signal.set_wakeup_fd(-1), warn_on_full_buffer=False)
    else:
        for number in STOP_SIGNALS:
            loop.add_signal_handler(number, callback, number)
        if hangup and signal.getsignal(signal.SIGHUP) is not signal.SIG_IGN:
            loop.add_signal_handler(signal.SIGHUP, callback, signal.SIGHUP)


def on_stop_order(callback: Callable[[], object], *, wait_s: float) -> None:
    """Have the running loop call ``callback`` at ``STOP_ORDER``, or ``wait_s`` after a stop signal.

    By default, systemd sends SIGTERM to all processes of a service at once. The wait leaves the
    order of that stop to the supervisor, and `kill` still ends a single process.
    """
    loop = asyncio.get_running_loop()
    if sys.platform != "win32":
        loop.add_signal_handler(STOP_ORDER, callback)
    on_stop_signal(lambda _: loop.call_later(wait_s, callback))


def kill(pid: int) -> None:
    """End a process at once. Raises: OSError."""
    if sys.platform == "win32":
        os.kill(pid, signal.SIGTERM)
    else:
        os.kill(pid, signal.SIGKILL)


def is_crash(exit_code: int) -> bool:
    """Whether a child ended by an invalid memory access or by ``abort``."""
    if sys.platform == "win32":
        return _NTSTATUS_ERROR <= exit_code < _NTSTATUS_END and exit_code != _NTSTATUS_CONTROL_C
    return -exit_code in (signal.SIGBUS, signal.SIGSEGV, signal.SIGABRT)


def is_killed(exit_code: int) -> bool:
    """Whether a child ended by SIGKILL or SIGTERM, or on Windows by Ctrl-C."""
    if sys.platform == "win32":
        return exit_code == _NTSTATUS_CONTROL_C
    return -exit_code in (signal.SIGKILL, signal.SIGTERM)
