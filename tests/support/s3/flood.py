"""Thousands of connections that want nothing good, from a process of their own: idle, slow to ask, to send, to read.

``python -m tests.support.s3.flood HOST PORT COUNT SECONDS KIND...`` opens ``COUNT`` of each kind, one JSON line when all are
open, another at the end: for each kind how many the server closed, and the second in which it closed the last.
"""

from __future__ import annotations

import json
import os
import resource
import selectors
import socket
import sys
import time
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass
from typing import Final

from tests.support.cluster.nodes import ROOT_ACCESS_KEY, ROOT_SECRET_KEY
from tests.support.s3.load_client import UNSIGNED, Credentials, signed_head

CREDENTIALS: Final = Credentials(access_key=ROOT_ACCESS_KEY, secret_key=ROOT_SECRET_KEY)
BUCKET: Final = "crowd"
LARGE: Final = "large"  # an object that no socket buffer holds
_BATCH: Final = 200
_PACE_S: Final = 1.0
_DRIP: Final = b"x-a: b\r\n"  # never the end of a head; as a body, far less than anybody needs


@dataclass(slots=True, kw_only=True)
class Guest:
    """One connection."""

    kind: str
    connection: socket.socket
    opened_s: float
    closed_s: float | None = None


def _first_words(kind: str, host: str) -> bytes:
    path = f"/{BUCKET}/{LARGE}"
    match kind:
        case "idle":
            return b""
        case "garbage":
            return os.urandom(4096)
        case "slow-head":
            return b"GET / HTTP/1.1\r\nHost: h\r\n"
        case "slow-body":
            return signed_head(
                CREDENTIALS, method="PUT", host=host, path=f"{path}-{time.monotonic_ns()}",
                payload=UNSIGNED, content_length=10**6,
            )  # fmt: skip
        case "slow-reader":
            return signed_head(CREDENTIALS, method="GET", host=host, path=path)
    raise ValueError(f"no such kind: {kind}")


def _open(kind: str, host: str, port: int) -> Guest:
    connection = socket.socket()
    if kind == "slow-reader":
        connection.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 4096)
    connection.settimeout(10.0)
    connection.connect((host, port))
    with suppress(ConnectionError):  # refused as soon as it was there
        connection.sendall(_first_words(kind, f"{host}:{port}"))
    connection.setblocking(False)
    return Guest(kind=kind, connection=connection, opened_s=time.monotonic())


def _is_over(guest: Guest) -> bool:
    """Whether the server ended it. Who does not read learns that from its first byte that is refused."""
    if guest.kind == "slow-reader":
        try:
            return guest.connection.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR) != 0
        except OSError:
            return True
    try:
        return guest.connection.recv(4096) == b""
    except BlockingIOError:
        return False
    except OSError:
        return True


def main() -> None:
    """See the module."""
    host, port, count, seconds, *kinds = sys.argv[1:]
    _, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (hard, hard))
    guests = []
    for number in range(int(count)):
        guests += [_open(kind, host, int(port)) for kind in kinds]
        if number % _BATCH == 0:
            time.sleep(0.01)  # the listener's queue is not what this is about
    _tell({"open": len(guests)})
    end = time.monotonic() + float(seconds)
    selector = selectors.EpollSelector()
    for guest in guests:
        selector.register(guest.connection, selectors.EVENT_READ, guest)
    drip_at = 0.0
    living = len(guests)
    while living and time.monotonic() < end:
        ready = [key.data for key, _ in selector.select(0.1) if key.data.kind != "slow-reader"]
        if time.monotonic() >= drip_at:
            drip_at = time.monotonic() + _PACE_S
            for guest in guests:
                if guest.closed_s is None and guest.kind in ("slow-head", "slow-body"):
                    with suppress(OSError):
                        guest.connection.send(_DRIP)
            ready += [g for g in guests if g.kind == "slow-reader" and g.closed_s is None]
        for guest in ready:
            if guest.closed_s is None and _is_over(guest):
                guest.closed_s = time.monotonic()
                selector.unregister(guest.connection)
                guest.connection.close()
                living -= 1
    told = {}
    for kind in kinds:
        lives = [g.closed_s - g.opened_s for g in guests if g.kind == kind and g.closed_s]
        told[kind] = {"closed": len(lives), "last_s": round(max(lives, default=0.0), 1)}
    _tell(told)


def _tell(document: Mapping[str, object]) -> None:
    sys.stdout.write(json.dumps(document) + "\n")
    sys.stdout.flush()


if __name__ == "__main__":
    main()
