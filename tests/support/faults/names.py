"""A DNS resolver stub that responds only when the test allows it."""

import socket
import threading
from typing import Any, Final

import pytest

NAME: Final = "node.invalid"
_TIMEOUT_S: Final = 5.0


def stall_dns(monkeypatch: pytest.MonkeyPatch) -> threading.Semaphore:
    """Resolve ``NAME`` to loopback, once for each release of the returned semaphore.

    A lookup that is not released fails after a few seconds.
    """
    permits, look_up = threading.Semaphore(0), socket.getaddrinfo

    def slowly(host: str, *rest: Any, **options: Any) -> object:
        if host == NAME and not permits.acquire(timeout=_TIMEOUT_S):
            raise socket.gaierror(socket.EAI_AGAIN, "Temporary failure in name resolution")
        return look_up("127.0.0.1" if host == NAME else host, *rest, **options)

    monkeypatch.setattr(socket, "getaddrinfo", slowly)
    return permits
