"""Tests that faults count their hits and measure recovery times correctly."""

from __future__ import annotations

import asyncio
import socket
from time import monotonic

from tests.chaos.availability import WriteProbe
from tests.chaos.processes import was_dropped
from tests.support.s3.load_client import Credentials


def test_only_a_silent_close_counts_as_descriptor_exhaustion() -> None:
    """A connection that is accepted or gets an error does not show descriptor exhaustion."""
    dropped = {}
    for sent, is_closed in ((b"", False), (b"HTTP/1.1 503 ", True), (b"", True)):
        client, gateway = socket.socketpair()
        with client, gateway:
            client.setblocking(False)
            gateway.sendall(sent)
            if is_closed:
                gateway.close()
            dropped[sent, is_closed] = was_dropped(client)

    assert dropped == {(b"", False): False, (b"HTTP/1.1 503 ", True): False, (b"", True): True}


def test_recovery_time_ends_at_the_first_write_after_the_fault() -> None:
    """Earlier writes do not count, and without a later write the recovery time keeps growing."""
    probe = WriteProbe([], Credentials(access_key="", secret_key=""), bucket="")
    probe._acks += [1.0, 5.0, 6.0]

    assert asyncio.run(probe.recovery_s(3.0, timeout_s=0.0)) == 2.0
    assert asyncio.run(probe.recovery_s(monotonic() - 3.0, timeout_s=1.0)) >= 3.0
