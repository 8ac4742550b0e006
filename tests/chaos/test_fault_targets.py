"""Tests that faults count their hits and measure recovery times correctly."""

from __future__ import annotations

import asyncio
import socket
from time import monotonic

from tests.chaos.availability import Pulse
from tests.chaos.processes import was_turned_away
from tests.support.s3.load_client import Credentials


def test_who_is_let_in_or_told_why_not_met_no_want_of_descriptors() -> None:
    """A connection that is accepted or gets an error does not show descriptor exhaustion."""
    told = {}
    for said, is_closed in ((b"", False), (b"HTTP/1.1 503 ", True), (b"", True)):
        newcomer, gateway = socket.socketpair()
        with newcomer, gateway:
            newcomer.setblocking(False)
            gateway.sendall(said)
            if is_closed:
                gateway.close()
            told[said, is_closed] = was_turned_away(newcomer)

    assert told == {(b"", False): False, (b"HTTP/1.1 503 ", True): False, (b"", True): True}


def test_writes_are_back_with_the_first_after_the_fault() -> None:
    """Earlier writes do not count, and without a later write the recovery time keeps growing."""
    pulse = Pulse([], Credentials(access_key="", secret_key=""), bucket="")
    pulse._beats += [1.0, 5.0, 6.0]

    assert asyncio.run(pulse.back_s(3.0, patience_s=0.0)) == 2.0
    assert asyncio.run(pulse.back_s(monotonic() - 3.0, patience_s=1.0)) >= 3.0
