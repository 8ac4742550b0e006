"""The ``Transport`` of commands, which send a few small requests and use no proxy."""

import asyncio
import ssl
from collections import defaultdict
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from functools import partial
from typing import ClassVar

from yarl import URL

from sos.host.background_call import BackgroundCall
from sos.net.http_connection import ConnectFailed, HttpConnection, ResponseHead
from sos.net.trust import verifying_context
from sos.tools.transfer.s3_proxy import Proxy


class DirectTransport:
    """Runs each call of an ``HttpConnection`` in a thread, so that it can be cancelled."""

    supports_proxy: ClassVar[bool] = False

    def __init__(
        self, tls: ssl.SSLContext | None, proxy: Proxy | None, *, connect_s: float, stall_s: float
    ) -> None:
        assert proxy is None
        self._tls = tls
        self._connect_s = connect_s
        self._stall_s = stall_s
        self._idle: defaultdict[URL, list[HttpConnection]] = defaultdict(list)  # by origin

    async def send(
        self, method: str, url: URL, headers: Mapping[str, str], body: bytes
    ) -> _Response:
        idle = self._idle[url.origin()]
        tls = (self._tls or verifying_context()) if url.scheme == "https" else None
        connection = idle.pop() if idle else HttpConnection(url.raw_host or "", url.port or 0, tls)
        connect = partial(connection.connect, self._connect_s, self._stall_s)
        request = partial(connection.request, method, url.raw_path_qs, headers, body)
        try:
            async with asyncio.timeout(self._connect_s):
                await _run(connection, connect)
        except ConnectFailed as error:
            if isinstance(error.cause, TimeoutError):
                raise TimeoutError from error
            raise
        async with asyncio.timeout(self._connect_s + self._stall_s):
            return _Response(await _run(connection, request), connection, idle)

    async def close(self) -> None:
        for idle in self._idle.values():
            while idle:
                idle.pop().close()


class _Response:
    def __init__(
        self, head: ResponseHead, connection: HttpConnection, idle: list[HttpConnection]
    ) -> None:
        self.status = head.status
        self.headers = head.headers
        self.raw_headers: Sequence[tuple[bytes, bytes]] = head.raw_headers
        self._connection: HttpConnection | None = connection
        self._idle = idle

    async def read_chunk(self) -> bytes:
        connection = self._connection
        assert connection is not None, "the response has been released"
        return b"" if connection.is_idle else await _run(connection, connection.read_chunk)

    def release(self) -> None:
        connection, self._connection = self._connection, None
        if connection is not None and connection.is_idle:
            self._idle.append(connection)
        elif connection is not None:
            connection.close()


async def _run[T](connection: HttpConnection, call: Callable[[], T]) -> T:
    """Run a call of ``connection``. A failure or a cancellation closes the connection."""
    loop = asyncio.get_running_loop()
    done = asyncio.Event()

    def wake() -> None:
        with suppress(RuntimeError):  # The loop has closed after a cancellation.
            loop.call_soon_threadsafe(done.set)

    try:
        running = BackgroundCall(call, wake)
        await done.wait()
        return running.result()
    except BaseException:
        connection.close()
        raise
