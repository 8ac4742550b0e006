"""Sends messages to the service manager that started this process. See sd_notify(3)."""

import os
import signal
import socket
import sys
from collections.abc import Callable
from typing import Final

_SEND_S_MAX: Final = 1.0


def notify_address() -> str:
    """Return the address of the manager's socket, or "" if no manager expects a message."""
    address = os.environ.get("NOTIFY_SOCKET", "")
    return f"\0{address[1:]}" if address.startswith("@") else address


def notify(*assignments: str) -> None:
    """Send lines such as ``READY=1``, if a manager expects them. Raises: OSError."""
    if sys.platform == "linux" and (address := notify_address()):
        with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as sender:
            sender.settimeout(_SEND_S_MAX)
            sender.connect(address)
            sender.send("\n".join(assignments).encode())


def notify_parent() -> None:
    """Report the end of the start to the parent process. Raises: OSError.

    A process ignores SIGURG by default, so this cannot end a parent that does not listen.
    """
    if sys.platform == "linux":
        os.kill(os.getppid(), signal.SIGURG)


def on_child_ready(handler: Callable[[], None]) -> None:
    """Run ``handler`` as a signal handler when a child calls ``notify_parent``."""
    if sys.platform == "linux":
        signal.signal(signal.SIGURG, lambda *_: handler())
