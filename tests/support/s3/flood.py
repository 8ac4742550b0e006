"""A process that opens thousands of idle, slow or garbage-sending connections to a test server.

``python -m tests.support.s3.flood HOST PORT COUNT SECONDS KIND...`` opens ``COUNT`` connections of
each kind and prints a JSON line when all are open. A second line at the end gives, for each kind,
how many connections the server closed and their longest lifetime in seconds. ``SECONDS`` count from
the end of the standard input.
"""

import json
import math
import os
import resource
import select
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
LARGE: Final = "large"  # an object larger than any socket buffer
_BATCH: Final = 200
_DRIP_INTERVAL_S: Final = 1.0
# These bytes never complete a request head, and as a body they are far below any minimum rate.
_DRIP: Final = b"x-a: b\r\n"


@dataclass(slots=True, kw_only=True)
class FloodConnection:
    """One connection, with the times at which it was opened and closed."""

    kind: str
    connection: socket.socket
    opened_s: float
    closed_s: float | None = None


def _initial_bytes(kind: str, host: str) -> bytes:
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


def _open(kind: str, host: str, port: int) -> FloodConnection:
    connection = socket.socket()
    if kind == "slow-reader":
        connection.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 4096)
    connection.settimeout(10.0)
    connection.connect((host, port))
    with suppress(ConnectionError):  # The server may close the connection at once.
        connection.sendall(_initial_bytes(kind, f"{host}:{port}"))
    connection.setblocking(False)
    return FloodConnection(kind=kind, connection=connection, opened_s=time.monotonic())


def _is_closed(client: FloodConnection) -> bool:
    """Return whether the server closed the connection.

    A slow reader never reads, so it detects the close from the socket's error state.
    """
    if client.kind == "slow-reader":
        try:
            return client.connection.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR) != 0
        except OSError:
            return True
    try:
        return client.connection.recv(4096) == b""
    except BlockingIOError:
        return False
    except OSError:
        return True


def main() -> None:
    """Open the connections, keep them slow, and report which ones the server closes."""
    host, port, count, seconds, *kinds = sys.argv[1:]
    _, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (hard, hard))
    clients = []
    for number in range(int(count)):
        clients += [_open(kind, host, int(port)) for kind in kinds]
        if number % _BATCH == 0:
            time.sleep(0.01)  # Avoid overflowing the listen backlog, which is not under test.
    _report({"open": len(clients)})
    end = math.inf
    selector = selectors.EpollSelector()
    for client in clients:
        if client.kind != "slow-reader":  # Its socket is always readable.
            selector.register(client.connection, selectors.EVENT_READ, client)
    drip_at = 0.0
    open_count = len(clients)
    while open_count and time.monotonic() < end:
        if end == math.inf and select.select([sys.stdin], [], [], 0)[0]:
            end = time.monotonic() + float(seconds)
        ready = [key.data for key, _ in selector.select(0.1)]
        if time.monotonic() >= drip_at:
            drip_at = time.monotonic() + _DRIP_INTERVAL_S
            for client in clients:
                if client.closed_s is None and client.kind in ("slow-head", "slow-body"):
                    with suppress(OSError):
                        client.connection.send(_DRIP)
            ready += [g for g in clients if g.kind == "slow-reader" and g.closed_s is None]
        for client in ready:
            if client.closed_s is None and _is_closed(client):
                client.closed_s = time.monotonic()
                if client.kind != "slow-reader":
                    selector.unregister(client.connection)
                client.connection.close()
                open_count -= 1
    summary = {}
    for kind in kinds:
        lifetimes_s = [g.closed_s - g.opened_s for g in clients if g.kind == kind and g.closed_s]
        summary[kind] = {
            "closed": len(lifetimes_s),
            "last_s": round(max(lifetimes_s, default=0.0), 1),
        }
    _report(summary)


def _report(document: Mapping[str, object]) -> None:
    sys.stdout.write(json.dumps(document) + "\n")
    sys.stdout.flush()


if __name__ == "__main__":
    main()
