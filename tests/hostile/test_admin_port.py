"""Strangers and impatient clients at the admin port: short answers, no traceback, nothing that ends the core."""

from __future__ import annotations

import asyncio
import itertools
import os
import socket
from collections.abc import AsyncIterator, Iterator
from contextlib import ExitStack, asynccontextmanager, closing, suppress
from typing import Any

import pytest

from sos.admin.http import HttpServer, Request, Response
from sos.cluster.health.metrics import CoreMetrics
from sos.link.server import Connection
from tests.support.cluster.nodes import free_ports


@asynccontextmanager
async def _served() -> AsyncIterator[
    tuple[int, list[dict[str, Any]], asyncio.Event, asyncio.Event]
]:
    """A server whose handler sets one event and answers once the other is set; what the loop was told meanwhile."""
    told: list[dict[str, Any]] = []
    loop = asyncio.get_running_loop()
    loop.set_exception_handler(lambda _, context: told.append(context))
    asked, release = asyncio.Event(), asyncio.Event()

    async def handler(request: Request) -> Response:
        asked.set()
        await release.wait()
        return Response(status=200, body=request.path.encode())

    (port,) = free_ports(1)
    listener = socket.create_server(("127.0.0.1", port))
    server = HttpServer(handler, listener=listener, at_once=("/healthz",), shared=("/scrub",))
    await server.start()
    try:
        yield port, told, asked, release
    finally:
        await server.close()
        await asyncio.sleep(0)  # asyncio's own callback of an ended connection runs now


def test_connections_that_are_open_at_the_end_are_no_bug() -> None:
    """SIGTERM: an idle client and an unanswered one must not turn the end into exit code 70."""

    async def scenario() -> list[dict[str, Any]]:
        async with _served() as (port, told, asked, _):
            _, idle = await asyncio.open_connection("127.0.0.1", port)
            _, waiting = await asyncio.open_connection("127.0.0.1", port)
            waiting.write(b"GET /status HTTP/1.1\r\n\r\n")
            await asked.wait()
        idle.close()
        waiting.close()
        return told

    assert asyncio.run(scenario()) == []


@pytest.mark.parametrize(
    ("head", "status"),
    [
        (b"GET / HTTP/1.1\r\nContent-Length: " + b"9" * 5000, b"400"),
        (b"GET / HTTP/1.1\r\nContent-Length: 65537", b"413"),
        (b"GET / HTTP/1.1\r\nContent-Length: -1", b"400"),
        (b"GET / HTTP/1.1\r\nContent-Length: 1\r\nContent-Length: 2", b"400"),
        (b"GET / HTTP/1.1\r\nTransfer-Encoding: chunked", b"411"),
        (b"GET / HTTP/0.9", b"400"),
        (b"GET ftp://x/ HTTP/1.1", b"400"),
        (b"GET / HTTP/1.1\r\nA: " + b"x" * 20_000, b"431"),
        (b"GET / HTTP/1.1" + b"".join(b"\r\na%d:" % number for number in range(200)), b"431"),
        (b"GET / HTTP/1.1\r\n folded: x", b"400"),
        (b"\xff\xfe / HTTP/1.1", b"400"),
    ],
)
def test_what_is_no_request_gets_a_short_refusal(
    head: bytes, status: bytes, capfd: pytest.CaptureFixture[str]
) -> None:
    """Faults 88: refused and closed, no traceback in the log."""

    async def scenario() -> tuple[bytes, list[dict[str, Any]]]:
        async with _served() as (port, told, _, release):
            release.set()
            reader, writer = await asyncio.open_connection("127.0.0.1", port)
            writer.write(head + b"\r\n\r\n")
            answer = await asyncio.wait_for(reader.read(), 10)
            writer.close()
        return answer, told

    answer, told = asyncio.run(scenario())
    assert answer.split(b" ")[1] == status
    assert told == []
    assert capfd.readouterr().err == ""


def test_silent_clients_lock_nobody_out() -> None:
    """Faults 85: probes would call a sound node dead."""

    async def scenario() -> bytes:
        async with _served() as (port, _, _, release):
            release.set()
            silent = [await asyncio.open_connection("127.0.0.1", port) for _ in range(100)]
            reader, writer = await asyncio.open_connection("127.0.0.1", port)
            writer.write(b"GET /probe HTTP/1.0\r\n\r\n")
            answer = await asyncio.wait_for(reader.read(), 10)
            assert await asyncio.wait_for(silent[0][0].read(), 10) == b""
            for _, one in (*silent, (reader, writer)):
                one.close()
        return answer

    assert asyncio.run(scenario()).endswith(b"/probe")


def test_pipelined_requests_leave_the_loop_to_others() -> None:
    """P18: it is that of Raft, and a leader that stands still for half a second is deposed."""

    async def scenario() -> int:
        async with _served() as (port, _, asked, release):
            release.set()
            with socket.create_connection(("127.0.0.1", port)) as client:
                client.sendall(b"GET /x HTTP/1.1\r\n\r\n" * 500)
                await asked.wait()
                return client.recv(1 << 20).count(b"200 OK")

    assert asyncio.run(scenario()) < 10


def test_greedy_clients_lock_nobody_out() -> None:
    """Faults 85: each has its next request waiting, so none is ever silent."""

    async def scenario() -> bytes:
        async with _served() as (port, _, _, release):
            release.set()
            greedy = [await asyncio.open_connection("127.0.0.1", port) for _ in range(64)]
            for _, one in greedy:
                one.write(b"GET /x HTTP/1.1\r\n\r\n" * 2000)
            await greedy[-1][0].readline()
            reader, writer = await asyncio.open_connection("127.0.0.1", port)
            writer.write(b"GET /probe HTTP/1.0\r\n\r\n")
            answer = await asyncio.wait_for(reader.read(), 10)
            for _, one in (*greedy, (reader, writer)):
                one.close()
        return answer

    assert asyncio.run(scenario()).endswith(b"/probe")


def test_a_liveness_probe_waits_for_no_turn(monkeypatch: pytest.MonkeyPatch) -> None:
    """Faults 85: a few hundred requests a second of others would have a sound node killed."""
    monkeypatch.setattr("sos.admin.http._APART_S", 3600.0)

    async def scenario() -> None:
        async with _served() as (port, _, _, release):
            release.set()
            for path in (b"/status", b"/healthz"):
                reader, writer = await asyncio.open_connection("127.0.0.1", port)
                writer.write(b"GET %s HTTP/1.0\r\n\r\n" % path)
                assert (await asyncio.wait_for(reader.read(), 10)).endswith(path)
                writer.close()

    asyncio.run(scenario())


async def _ask(
    port: int, path: bytes, *, source: str = "127.0.0.1", method: bytes = b"GET"
) -> asyncio.Task[bytes]:
    """Send a request on a connection of its own; the answer, empty if there is none."""
    reader, writer = await asyncio.open_connection("127.0.0.1", port, local_addr=(source, 0))
    writer.write(b"%s %s HTTP/1.0\r\n\r\n" % (method, path))

    async def answer() -> bytes:
        with closing(writer), suppress(ConnectionError):
            return await asyncio.wait_for(reader.read(), 5)
        return b""

    return asyncio.create_task(answer())


def test_a_flood_from_one_host_pushes_out_no_other() -> None:
    """Faults 85: the oldest gave way just before its turn; and nobody did while all waited for a leader."""

    async def scenario() -> None:
        async with _served() as (port, _, asked, release):
            honest = await _ask(port, b"/honest")
            await asked.wait()
            flood = [await _ask(port, b"/x", source="127.0.0.2") for _ in range(100)]
            assert await flood[0] == b""
            late = await _ask(port, b"/late")
            release.set()

            assert (await honest).endswith(b"/honest")
            assert (await late).endswith(b"/late")
            assert not flood[-1].done()
            await asyncio.gather(*flood)

    asyncio.run(scenario())


def test_who_gives_way_is_no_change_and_takes_no_shared_answer_along() -> None:
    """Faults 85: a change must be answered, and by itself."""

    async def scenario() -> None:
        async with _served() as (port, _, asked, release):
            change = await _ask(port, b"/scrub", method=b"POST")
            await asked.wait()
            flood = [await _ask(port, b"/scrub") for _ in range(100)]
            assert await flood[0] == b""
            release.set()

            assert (await change).endswith(b"/scrub")
            assert all((await asyncio.gather(*flood))[-63:])

    asyncio.run(scenario())


def test_who_ask_the_same_together_share_one_fresh_answer() -> None:
    """Faults 85: a flood from a probe's own host took all turns. An answer that was begun earlier may be stale."""

    async def scenario() -> None:
        release, made = asyncio.Event(), asyncio.Queue[None]()
        numbers = itertools.count(1)

        async def handler(request: Request) -> Response:
            number = next(numbers)
            made.put_nowait(None)
            await release.wait()
            return Response(status=200, body=b"%d" % number)

        with socket.create_server(("127.0.0.1", 0)) as listener, ExitStack() as stack:
            address = listener.getsockname()
            for _ in range(30):
                client = stack.enter_context(socket.create_connection(address))
                client.sendall(b"GET /status HTTP/1.0\r\n\r\n")
            server = HttpServer(handler, listener=listener, shared=("/status",))
            await server.start()
            await made.get()
            late = await _ask(address[1], b"/status")
            await made.get()
            release.set()

            assert (await late).endswith(b"\r\n2")
            await server.close()

    asyncio.run(scenario())


class _NoGateways:
    rounds = 0  # how often all were asked for their numbers

    def __iter__(self) -> Iterator[Connection]:
        self.rounds += 1
        return iter(())


def test_who_ask_for_metrics_together_share_one_fresh_page() -> None:
    """P18: 60 strangers had a page made for each, in the loop of Raft, and the leader was deposed."""

    async def scenario() -> None:
        metrics, gateways = CoreMetrics(), _NoGateways()
        await asyncio.gather(*(metrics.scrape(gateways) for _ in range(60)))
        assert gateways.rounds == 1
        await metrics.scrape(gateways)
        assert gateways.rounds == 2

    asyncio.run(scenario())


def test_a_client_that_reads_nothing_is_dropped(monkeypatch: pytest.MonkeyPatch) -> None:
    """P18: a transport that is only closed keeps its descriptor until all is sent."""
    monkeypatch.setattr("sos.admin.http._REQUEST_S_MAX", 0.05)

    async def scenario() -> None:
        async with _served() as (port, _, asked, release):
            release.set()
            with socket.create_connection(("127.0.0.1", port)) as client:
                client.setblocking(False)
                descriptors = len(os.listdir("/proc/self/fd"))
                requests = (b"GET /" + b"x" * 15_000 + b" HTTP/1.1\r\n\r\n") * 2000
                sending = asyncio.get_running_loop().sock_sendall(client, requests)
                with pytest.raises(ConnectionError):
                    await asyncio.wait_for(sending, 10)
                assert asked.is_set()
                assert len(os.listdir("/proc/self/fd")) == descriptors

    asyncio.run(scenario())
