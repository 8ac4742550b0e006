"""Invalid input, floods and slow clients on the admin port neither stop nor stall the core."""

import asyncio
import gc
import itertools
import os
import socket
from collections.abc import Iterator
from contextlib import ExitStack, asynccontextmanager, closing, suppress
from typing import Any

import pytest
import uvloop

from sos.admin.http_server import HttpServer
from sos.admin.messages import Request, Response
from sos.base.timing.slowdown import Slowdown
from sos.cluster.reporting.metrics import CoreMetrics
from sos.link.server import GatewayConnection
from tests.support.cluster.nodes import free_ports


@asynccontextmanager
async def _served(**limits):
    """Run a server whose handler sets ``asked``, waits for ``release`` and echoes the path.

    Yields the port, the errors that reached the loop's exception handler, and both events.
    """
    loop_errors: list[dict[str, Any]] = []
    loop = asyncio.get_running_loop()
    loop.set_exception_handler(lambda _, context: loop_errors.append(context))
    asked, release = asyncio.Event(), asyncio.Event()

    async def handler(request: Request) -> Response:
        asked.set()
        await release.wait()
        return Response(status=200, body=request.path.encode())

    (port,) = free_ports(1)
    listener = socket.create_server(("127.0.0.1", port))
    server = HttpServer(
        handler, listener=listener, immediate=("/healthz",), coalesced=("/scrub",), **limits
    )
    await server.start()
    try:
        yield port, loop_errors, asked, release
    finally:
        await server.close()
        await asyncio.sleep(0)  # lets asyncio run the callbacks of the closed connections


def test_shutdown_with_open_connections_is_clean() -> None:
    """An idle and an unanswered connection must not turn a SIGTERM into exit code 70."""

    async def scenario() -> list[dict[str, Any]]:
        async with _served() as (port, loop_errors, asked, _):
            _, idle = await asyncio.open_connection("127.0.0.1", port)
            _, waiting = await asyncio.open_connection("127.0.0.1", port)
            waiting.write(b"GET /status HTTP/1.1\r\nHost: n1\r\n\r\n")
            await asked.wait()
        idle.close()
        waiting.close()
        return loop_errors

    assert asyncio.run(scenario()) == []


@pytest.mark.parametrize(
    ("head", "status"),
    [
        (b"GET / HTTP/1.1\r\nHost: n1\r\nContent-Length: " + b"9" * 5000, b"400"),
        (b"GET / HTTP/1.1\r\nHost: n1\r\nContent-Length: 65537", b"413"),
        (b"GET / HTTP/1.1\r\nHost: n1\r\nContent-Length: -1", b"400"),
        (b"GET / HTTP/1.1\r\nHost: n1\r\nContent-Length: 1\r\nContent-Length: 2", b"400"),
        (b"GET / HTTP/1.1\r\nHost: n1\r\nTransfer-Encoding: chunked", b"411"),
        (b"GET / HTTP/0.9", b"400"),
        (b"GET ftp://x/ HTTP/1.0", b"400"),
        (b"GET / HTTP/1.0\r\nX-SOS-Nonce: 1\r\nx-sos-nonce: 2", b"400"),
        (b"GET / HTTP/1.0\r\nx-sos-signature: \xff", b"400"),
        (b"GET / HTTP/1.0" + (b"\r\nA: " + b"x" * 9000) * 2, b"431"),
        (b"GET / HTTP/1.1\r\nHost: n1\r\nA: " + b"x" * 20_000, b"431"),
        (
            b"GET / HTTP/1.1\r\nHost: n1" + b"".join(b"\r\na%d:" % number for number in range(200)),
            b"431",
        ),
        (b"GET / HTTP/1.1\r\nHost: n1\r\n folded: x", b"400"),
        (b"\xff\xfe / HTTP/1.1", b"400"),
    ],
)
def test_invalid_request_is_refused_quietly(
    head: bytes, status: bytes, capfd: pytest.CaptureFixture[str]
) -> None:
    """The server refuses the request, closes the connection and logs nothing."""

    async def scenario() -> tuple[bytes, list[dict[str, Any]]]:
        async with _served() as (port, loop_errors, _, release):
            release.set()
            reader, writer = await asyncio.open_connection("127.0.0.1", port)
            writer.write(head + b"\r\n\r\n")
            answer = await asyncio.wait_for(reader.read(), 10)
            writer.close()
        return answer, loop_errors

    answer, loop_errors = asyncio.run(scenario())
    assert answer.split(b" ")[1] == status
    assert loop_errors == []
    assert capfd.readouterr().err == ""


@pytest.mark.parametrize("headers", [b"", b"Connection: close\r\n", b"hOsT: n1\r\n"])
def test_probe_needs_no_host_header(headers):
    """Load balancers and shell scripts send such probes, and 0.2.0 answered them."""

    async def scenario():
        async with _served() as (port, _, _, release):
            release.set()
            reader, writer = await asyncio.open_connection("127.0.0.1", port)
            writer.write(b"GET /healthz HTTP/1.1\r\n" + headers + b"\r\n")
            status_line = await asyncio.wait_for(reader.readline(), 10)
            writer.close()
        return status_line

    assert asyncio.run(scenario()).split()[1] == b"200"


def test_idle_connections_do_not_lock_out_a_probe() -> None:
    """Otherwise probes would report a healthy node as dead."""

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


def test_pipelined_requests_do_not_stall_the_loop() -> None:
    """P18: Raft shares the loop, and a leader that stalls for half a second is deposed."""

    async def scenario() -> int:
        async with _served() as (port, _, asked, release):
            release.set()
            with socket.create_connection(("127.0.0.1", port)) as client:
                client.sendall(b"GET /x HTTP/1.1\r\nHost: n1\r\n\r\n" * 500)
                await asked.wait()
                return client.recv(1 << 20).count(b"200 OK")

    assert asyncio.run(scenario()) < 10


def test_busy_connections_do_not_lock_out_a_probe() -> None:
    """Each connection always has a request pending, so none of them is ever idle."""

    async def scenario() -> bytes:
        async with _served() as (port, _, _, release):
            release.set()
            greedy = [await asyncio.open_connection("127.0.0.1", port) for _ in range(64)]
            for _, one in greedy:
                one.write(b"GET /x HTTP/1.1\r\nHost: n1\r\n\r\n" * 2000)
            await greedy[-1][0].readline()
            reader, writer = await asyncio.open_connection("127.0.0.1", port)
            writer.write(b"GET /probe HTTP/1.0\r\n\r\n")
            answer = await asyncio.wait_for(reader.read(), 10)
            for _, one in (*greedy, (reader, writer)):
                one.close()
        return answer

    assert asyncio.run(scenario()).endswith(b"/probe")


def test_liveness_probe_is_exempt_from_the_rate_limit() -> None:
    """Otherwise a few hundred requests per second could get a healthy node killed."""

    async def scenario() -> None:
        async with _served(request_interval_s=3600.0) as (port, _, _, release):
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
    """Send a request on a new connection. The task returns the response, or b"" for none."""
    reader, writer = await asyncio.open_connection("127.0.0.1", port, local_addr=(source, 0))
    writer.write(b"%s %s HTTP/1.0\r\n\r\n" % (method, path))

    async def answer() -> bytes:
        with closing(writer), suppress(ConnectionError):
            return await asyncio.wait_for(reader.read(), 5)
        return b""

    return asyncio.create_task(answer())


def test_flood_from_one_host_evicts_no_other_host() -> None:
    """Eviction picks the host with the most connections, even while all handlers are waiting."""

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


def test_eviction_spares_mutations_and_shared_responses() -> None:
    """A mutating request is never evicted, and eviction does not cancel a shared response."""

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


def test_concurrent_reads_share_one_fresh_response() -> None:
    """Sharing keeps a flood from starving a probe. A response begun earlier could be stale."""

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
            server = HttpServer(handler, listener=listener, coalesced=("/status",))
            await server.start()
            await made.get()
            late = await _ask(address[1], b"/status")
            await made.get()
            release.set()

            assert (await late).endswith(b"\r\n2")
            await server.close()

    asyncio.run(scenario())


class _NoGateways:
    rounds = 0  # how often the gateways were asked for their metrics

    def __iter__(self) -> Iterator[GatewayConnection]:
        self.rounds += 1
        return iter(())


def test_concurrent_scrapes_share_one_fresh_page() -> None:
    """P18: rendering one page per client in Raft's loop would get the leader deposed."""

    async def scenario() -> None:
        metrics, gateways = CoreMetrics(slowdown=Slowdown()), _NoGateways()
        await asyncio.gather(*(metrics.scrape(gateways) for _ in range(60)))
        assert gateways.rounds == 1
        await metrics.scrape(gateways)
        assert gateways.rounds == 2

    asyncio.run(scenario())


def test_client_that_does_not_read_is_dropped() -> None:
    """P18: a transport that is merely closed keeps its descriptor until everything is sent."""

    async def scenario() -> None:
        asked = asyncio.Event()

        async def handler(request: Request) -> Response:
            asked.set()
            return Response(status=200, body=bytes(16 << 20))

        listener = socket.create_server(("127.0.0.1", 0))
        server = HttpServer(handler, listener=listener, transfer_s_max=0.05)
        await server.start()
        with socket.create_connection(listener.getsockname()) as client:
            descriptors = len(os.listdir("/proc/self/fd"))
            client.sendall(b"GET / HTTP/1.1\r\nHost: n1\r\n\r\n")
            async with asyncio.timeout(10):
                await asked.wait()
                while len(os.listdir("/proc/self/fd")) > descriptors:  # noqa: ASYNC110
                    await asyncio.sleep(0.01)
        await server.close()

    asyncio.run(scenario())


def _exchange(data: bytes, *, half_close: bool = False, **limits) -> bytes:
    """Send ``data``, and return what the server sends until it closes the connection."""

    async def scenario() -> bytes:
        received = b""
        async with _served(**limits) as (port, loop_errors, _, release):
            release.set()
            reader, writer = await asyncio.open_connection("127.0.0.1", port)
            with closing(writer), suppress(ConnectionError):
                writer.write(data)
                if half_close:
                    writer.write_eof()
                while chunk := await asyncio.wait_for(reader.read(1 << 16), 10):
                    received += chunk
        gc.collect()  # a failed task reports its error when it is collected
        assert loop_errors == []
        return received

    with asyncio.Runner(loop_factory=uvloop.new_event_loop) as runner:  # as in the core
        return runner.run(scenario())


def test_client_that_sends_its_body_too_slowly_is_dropped() -> None:
    assert _exchange(b"POST / HTTP/1.0\r\nContent-Length: 2\r\n\r\nx", transfer_s_max=0.05) == b""


def test_client_that_half_closes_gets_its_response() -> None:
    """`nc -N` shuts down its sending side after the request."""
    assert _exchange(b"GET /x HTTP/1.1\r\nHost: n1\r\n\r\n", half_close=True).endswith(b"/x")


def test_connection_that_sends_too_much_is_closed() -> None:
    """P18: the requests that aiohttp buffers for one connection take bounded memory."""
    request = b"GET /x HTTP/1.1\r\nHost: n1\r\nA: " + b"x" * 15_000 + b"\r\n\r\n"
    assert _exchange(request * 100).count(b"200 OK") < 20


@pytest.mark.parametrize("target", [b"http://x:99999/", b"http://[/", b"http://x:y/", b"*"])
def test_invalid_url_does_not_reach_the_loop(target: bytes, capfd) -> None:
    """Any error in the loop's exception handler stops the core."""
    _exchange(b"GET %s HTTP/1.0\r\n\r\n" % target)
    assert capfd.readouterr().err == ""
