"""Tests that faults count their hits and measure recovery times correctly."""

import asyncio
import socket
from contextlib import closing, suppress
from itertools import chain, repeat
from time import monotonic
from types import SimpleNamespace

import pytest

from tests.support.chaos.availability import WriteProbe
from tests.support.chaos.processes import was_dropped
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


@pytest.mark.parametrize(
    "delays_s", [repeat(1.0), chain([3600.0] * 3, repeat(0.0))], ids=["slow", "stalled"]
)
def test_probe_counts_slow_writes_and_does_not_wait_for_stalled_ones(delays_s) -> None:
    async def respond(reader, writer):
        with closing(writer), suppress(asyncio.IncompleteReadError, asyncio.CancelledError):
            await reader.readuntil(b"\r\n\r\nx")
            await asyncio.sleep(next(delays_s))
            writer.write(b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n")

    async def first_write_s():
        async with await asyncio.start_server(respond, "127.0.0.1", 0) as server:
            host, port = server.sockets[0].getsockname()
            node = SimpleNamespace(name="n1", host=host, s3_port=port)
            probe = WriteProbe([node], Credentials(access_key="a", secret_key="s"), bucket="b")
            probe.start()
            try:
                return await probe.recovery_s(monotonic(), timeout_s=10.0)
            finally:
                await probe.stop()
                server.abort_clients()  # Closing the server would wait for the stalled ones.

    assert 1.0 <= asyncio.run(first_write_s()) < 10.0
