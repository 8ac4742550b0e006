"""The ``Transport`` of backup, restore and import, built on aiohttp."""

import asyncio
import ssl
from collections.abc import AsyncIterator, Mapping, Sequence
from typing import ClassVar, Final

import aiohttp
from aiohttp.http import HttpProcessingError
from yarl import URL

from sos.net.http_connection import ConnectFailed, HandshakeFailed
from sos.tools.transfer.s3_proxy import Proxy
from sos.tools.transfer.transport import ProxyRefused

_SLICE_BYTES: Final = 256 * 1024
_HEADER_BYTES_MAX: Final = 64 * 1024
_HEADERS_MAX: Final = 4096  # Each item of user metadata is a header.
_ERRORS: Final = (aiohttp.ClientError, HttpProcessingError)


class PooledTransport:
    """Runs any number of transfers in the event loop. Create it inside that loop."""

    supports_proxy: ClassVar[bool] = True

    def __init__(
        self, tls: ssl.SSLContext | None, proxy: Proxy | None, *, connect_s: float, stall_s: float
    ) -> None:
        self._proxy = proxy
        self._connect_s = connect_s
        self._stall_s = stall_s
        self._session = aiohttp.ClientSession(
            connector=aiohttp.TCPConnector(limit=0, ssl=tls or True),
            timeout=aiohttp.ClientTimeout(connect=connect_s, sock_read=stall_s),
            cookie_jar=aiohttp.DummyCookieJar(),
            headers={"User-Agent": "sos"},
            auto_decompress=False,
            read_bufsize=_SLICE_BYTES,
            max_line_size=_HEADER_BYTES_MAX,
            max_field_size=_HEADER_BYTES_MAX,
            max_headers=_HEADERS_MAX,
        )

    async def send(
        self, method: str, url: URL, headers: Mapping[str, str], body: bytes
    ) -> _Response:
        proxy = self._proxy
        if proxy and url.scheme == "http":  # With HTTPS, only the CONNECT request is for the proxy.
            headers = {**headers, **proxy.headers}
        async with asyncio.timeout(self._connect_s + self._stall_s) as deadline:
            is_waiting = True

            async def slices() -> AsyncIterator[memoryview]:
                # aiohttp has no timeout for writes, so each slice extends the deadline.
                view = memoryview(body)
                for start in range(0, len(view), _SLICE_BYTES):
                    if is_waiting and not deadline.expired():
                        deadline.reschedule(asyncio.get_running_loop().time() + self._stall_s)
                    yield view[start : start + _SLICE_BYTES]

            try:
                response = await self._session.request(
                    method,
                    url,
                    headers=headers,
                    data=slices() if len(body) > _SLICE_BYTES else body or None,
                    allow_redirects=False,
                    proxy=proxy.url if proxy else None,
                    proxy_headers=proxy.headers if proxy else None,
                )
            except _ERRORS as error:
                raise _as_os_error(error) from error
            finally:
                is_waiting = False
        return _Response(response)

    async def close(self) -> None:
        await self._session.close()


class _Response:
    def __init__(self, response: aiohttp.ClientResponse) -> None:
        self.status = response.status
        self.headers: Mapping[str, str] = response.headers
        self.raw_headers: Sequence[tuple[bytes, bytes]] = response.raw_headers
        self._response = response

    async def read_chunk(self) -> bytes:
        try:
            return await self._response.content.readany()
        except _ERRORS as error:
            raise _as_os_error(error) from error

    def release(self) -> None:
        self._response.release()


def _as_os_error(error: Exception) -> OSError:
    match error:
        case aiohttp.ClientConnectorCertificateError(certificate_error=ssl.SSLError() as cause):
            return HandshakeFailed(cause)
        case aiohttp.ClientSSLError():
            return HandshakeFailed(ssl.SSLError())
        case aiohttp.ClientHttpProxyError():
            return ProxyRefused(error.status)
        case TimeoutError():
            return TimeoutError()
        case aiohttp.ClientConnectorError():
            return ConnectFailed(error.os_error)
        case _:
            return ConnectionError()
