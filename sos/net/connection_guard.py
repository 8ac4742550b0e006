"""Resets the connections of a gateway whose drive hangs, so that its clients retry elsewhere.

Such a gateway may be blocked in the kernel, where not even SIGKILL closes its sockets. A child
process that never touches the drive therefore holds a duplicate of each.
"""

import ctypes
import os
import signal
import socket
import sys
import time
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Final

from sos.base.disk_health import DRIVE_UNRESPONSIVE_S
from sos.host.process.fork import fork_call

_POLL_S: Final = 0.6  # This never elapses between the messages of a healthy gateway.
_HEALTHY: Final = b"healthy"  # Every other message is the key of a connection.
_UNSPECIFIED: Final = bytes(16)  # Connecting a TCP socket to AF_UNSPEC resets it (connect(2)).


class ConnectionGuard:
    """The gateway's end. Create it before any thread."""

    def __init__(self, is_behind: Callable[[float], bool]) -> None:
        """``is_behind`` says whether other drives have been healthy since a given time."""
        self._channel, other = socket.socketpair(type=socket.SOCK_SEQPACKET)
        with other:
            run = partial(_run, other, is_behind)
            fork_call(run, name="sos.guard", descriptors=[other.fileno()])

    def track(self, key: int, descriptor: int | None) -> None:
        """Report a connection that has opened, or without a descriptor, one that has closed."""
        if sys.platform != "linux":
            return
        with suppress(OSError):
            socket.send_fds(
                self._channel, [b"%d" % key], [] if descriptor is None else [descriptor]
            )

    def note_healthy(self) -> None:
        with suppress(OSError):  # A gateway keeps serving without its guard.
            self._channel.send(_HEALTHY)


def _run(channel: socket.socket, is_behind: Callable[[float], bool]) -> None:
    if sys.platform != "linux":
        return
    signal.signal(signal.SIGTERM, signal.SIG_IGN)  # The guard ends with its gateway.
    channel.settimeout(_POLL_S)
    libc = ctypes.CDLL(None)
    held = dict[bytes, int]()
    healthy_at = 0.0
    reset_at = 0.0
    while True:
        with suppress(TimeoutError):
            message, descriptors, _, _ = socket.recv_fds(channel, 32, 1)
            if not message:
                return
            if message == _HEALTHY:
                healthy_at = time.monotonic()
            if message in held:
                os.close(held.pop(message))
            if descriptors:
                held[message] = descriptors[0]
        now = time.monotonic()
        reset_at = (reset_at or now + DRIVE_UNRESPONSIVE_S) if is_behind(healthy_at) else 0.0
        while held and 0 < reset_at < now:
            _, descriptor = held.popitem()
            libc.connect(descriptor, _UNSPECIFIED, len(_UNSPECIFIED))
            os.close(descriptor)
