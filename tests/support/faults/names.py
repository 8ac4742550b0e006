"""A name server that answers only when a test says so."""

from __future__ import annotations

import socket
import threading
from typing import Any, Final

import pytest

NAME: Final = "node.invalid"
_HANGS_S: Final = 5.0


def slow_names(monkeypatch: pytest.MonkeyPatch) -> threading.Semaphore:
    """``NAME`` is loopback; each look-up of it waits for a release of what is returned, or fails after seconds."""
    turns, look_up = threading.Semaphore(0), socket.getaddrinfo

    def slowly(host: str, *rest: Any, **options: Any) -> object:
        if host == NAME and not turns.acquire(timeout=_HANGS_S):
            raise socket.gaierror(socket.EAI_AGAIN, "Temporary failure in name resolution")
        return look_up("127.0.0.1" if host == NAME else host, *rest, **options)

    monkeypatch.setattr(socket, "getaddrinfo", slowly)
    return turns
