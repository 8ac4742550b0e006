"""Tests the event loop, signals, children, limits and binding. All of it runs on every system."""

import asyncio
import socket
import subprocess
import sys
from contextlib import ExitStack, closing

import pytest

from sos.admin.endpoint import AdminEndpoint
from sos.admin.http_client import AdminConnection, RequestFailed
from sos.base.errors import StartRefused
from sos.base.limits import MIB
from sos.host.cpu import event_loop
from sos.host.memory.memory_budget import memory_bytes
from sos.host.memory.memory_monitor import MemoryMonitor
from sos.host.resources import raise_open_files_limit
from sos.net.address import Address
from sos.net.binding import open_listener
from sos.net.connection_errors import reason_of

_STOPPED = """
import asyncio, signal, sys, threading
from sos.host.cpu import event_loop
from sos.host.process.signals import on_stop_signal
async def main():
    stopped = asyncio.Future()
    on_stop_signal(stopped.set_result)
    threading.Timer(0.2, signal.raise_signal, [signal.SIGINT]).start()
    print(signal.Signals(await stopped).name)
event_loop.run(main())
"""
_PARENT = """
import os, subprocess, sys
from sos.host.process.child import child_command
wait = "print('started', flush=True); import time; time.sleep(120)"
subprocess.Popen(child_command("timeit", wait), stdin=subprocess.DEVNULL, stdout=sys.stdout)
sys.stdin.read()
os._exit(0)
"""


def listen(port=0):
    return open_listener(Address(host="127.0.0.1", port=port), purpose="S3", flag="--s3")


def test_loop_watches_more_than_512_sockets():
    async def receive(pairs):
        loop = asyncio.get_running_loop()
        reads = asyncio.gather(*(loop.sock_recv(ours, 1) for ours, _ in pairs))
        await asyncio.sleep(0.01)
        for _, theirs in pairs:
            theirs.send(b"x")
        return await asyncio.wait_for(reads, 60)

    raise_open_files_limit()
    with ExitStack() as stack:
        pairs = [[*map(stack.enter_context, socket.socketpair())] for _ in range(600)]
        for ours, _ in pairs:
            ours.setblocking(False)

        assert event_loop.run(receive(pairs)) == [b"x"] * 600


def test_loop_survives_a_watched_socket_that_is_closed():
    async def scenario():
        loop = asyncio.get_running_loop()
        with listen() as listener:
            descriptor = listener.fileno()
            loop.add_reader(descriptor, pytest.fail)
            await asyncio.sleep(0.05)
        await asyncio.sleep(0.05)
        loop.remove_reader(descriptor)
        return "finished"

    assert event_loop.run(scenario()) == "finished"


def test_stop_signal_wakes_an_idle_loop():
    output = subprocess.check_output([sys.executable, "-c", _STOPPED], timeout=60)

    assert output.strip() == b"SIGINT"


def test_child_ends_with_its_parent():
    pipe = subprocess.PIPE
    with subprocess.Popen([sys.executable, "-c", _PARENT], stdin=pipe, stdout=pipe) as parent:
        assert parent.stdout.readline().strip() == b"started"

        assert parent.communicate(timeout=60)[0] == b""  # The child has closed the output too.


def test_port_in_use_is_refused():
    with listen() as first, pytest.raises(StartRefused, match="choose another with --s3"):
        listen(first.getsockname()[1])


def test_port_is_free_right_after_a_stop():
    with listen() as first, socket.create_connection(first.getsockname()):
        port = first.getsockname()[1]
        first.accept()[0].close()

    listen(port).close()


def test_refused_connection_has_a_readable_reason():
    with listen() as listener:
        address = listener.getsockname()

    with pytest.raises(ConnectionRefusedError) as raised:
        event_loop.run(asyncio.open_connection(*address))

    assert "refused" in reason_of(raised.value)


def test_memory_shortage_follows_the_limit():
    for limit_bytes, is_short in ((MIB, True), (memory_bytes(), False)):
        with closing(MemoryMonitor(limit_bytes, lambda: None)) as monitor:
            assert monitor.is_short() is is_short


@pytest.mark.skipif(sys.platform != "linux", reason="a full backlog drops packets only on Linux")
def test_command_for_a_silent_address_does_not_wait_for_a_spin_up():
    with socket.create_server(("127.0.0.1", 0), backlog=0) as listener:
        endpoint = AdminEndpoint(host="127.0.0.1", port=listener.getsockname()[1])
        with (
            socket.create_connection(listener.getsockname()),
            closing(AdminConnection(endpoint, 60, connect_s=0.1)) as admin,
            pytest.raises(RequestFailed, match="no connection within"),
        ):
            admin.request("GET", "/status", b"", {})


def test_command_for_a_stopped_node_reports_the_refusal():
    with listen() as listener:
        endpoint = AdminEndpoint(host="127.0.0.1", port=listener.getsockname()[1])

    with (
        closing(AdminConnection(endpoint, 60, connect_s=60)) as admin,
        pytest.raises(RequestFailed) as raised,
    ):
        admin.request("GET", "/status", b"", {})

    assert "refused" in str(raised.value)
