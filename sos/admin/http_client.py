"""A blocking HTTP connection to an admin port, built on aiohttp."""

from __future__ import annotations

import asyncio
import ssl
from typing import Final

import aiohttp

from sos.admin.endpoint import AdminEndpoint
from sos.net.resolver import reason_of

_RESPONSE_BYTES_MAX: Final = 16 * 1024 * 1024


class RequestFailed(Exception):
    """No complete HTTP response arrived. The message gives the cause."""


class HandshakeFailed(Exception):
    """TLS failed before the request was sent. The message gives the cause and the next step."""


class HttpConnection:
    """Sends requests one at a time. It ignores proxy variables, and never redirects or retries.

    The connection runs its own event loop during a request, so the calling thread must not be
    running one. Ctrl-C cancels the request and raises KeyboardInterrupt.
    """

    def __init__(self, endpoint: AdminEndpoint, timeout_s: float, *, connect_s: float) -> None:
        """``timeout_s`` bounds each request, from connecting to the last byte of the response.

        ``connect_s`` bounds the part until the connection is open, including TLS.
        """
        self._endpoint = endpoint
        self._timeout_s = timeout_s
        self._connect_s = connect_s
        self._runner = asyncio.Runner(loop_factory=asyncio.new_event_loop)
        self._session: aiohttp.ClientSession | None = None

    def request(
        self, method: str, path: str, payload: bytes, headers: dict[str, str]
    ) -> tuple[int, bytes]:
        """Return the response's status and body. Raises: RequestFailed, HandshakeFailed."""
        try:
            return self._runner.run(self._request(method, path, payload, headers))
        except aiohttp.ConnectionTimeoutError as error:
            raise RequestFailed(f"no connection within {self._connect_s:.0f} s") from error
        except TimeoutError as error:
            raise RequestFailed(f"none within {self._timeout_s:.0f} s") from error
        except aiohttp.ClientSSLError as error:
            cause = error.__cause__
            assert isinstance(cause, ssl.SSLError)
            raise HandshakeFailed(self._endpoint.describe_tls_error(cause)) from error
        except (OSError, UnicodeError, aiohttp.ClientError) as error:
            raise RequestFailed(_cause(error)) from error

    def close(self) -> None:
        try:
            if self._session is not None:
                self._runner.run(self._session.close())
        finally:
            self._runner.close()

    async def _request(
        self, method: str, path: str, payload: bytes, headers: dict[str, str]
    ) -> tuple[int, bytes]:
        self._session = self._session or aiohttp.ClientSession(
            trust_env=False,
            timeout=aiohttp.ClientTimeout(connect=self._connect_s),
            auto_decompress=False,
            skip_auto_headers=("Accept-Encoding",),
            middlewares=(_without_retry,),
        )
        async with (
            asyncio.timeout(self._timeout_s),
            self._session.request(
                method,
                self._endpoint.url + path,
                data=payload,
                headers={"Content-Type": "application/json", **headers},
                allow_redirects=False,
                ssl=self._endpoint.tls or True,
            ) as response,
        ):
            body = bytearray()
            while chunk := await response.content.read(_RESPONSE_BYTES_MAX - len(body)):
                body += chunk
            return response.status, bytes(body)


async def _without_retry(
    request: aiohttp.ClientRequest, send: aiohttp.ClientHandlerType
) -> aiohttp.ClientResponse:
    """Keep aiohttp from resending a GET after a disconnect: its challenge may have been used."""
    try:
        return await send(request)
    except aiohttp.ClientSSLError:
        raise
    except (aiohttp.ClientOSError, aiohttp.ServerDisconnectedError) as error:
        raise RequestFailed(_cause(error)) from error


def _cause(error: Exception) -> str:
    """Describe an error briefly, without any text that the other side has sent."""
    if not isinstance(error, OSError):
        return type(error).__name__
    if isinstance(error.__cause__, ssl.SSLError):  # Its errno is not that of the system.
        return "the TLS connection failed"
    if error.errno and not isinstance(error, aiohttp.ClientConnectorDNSError):
        # aiohttp's copy of the error lacks the error code of Windows.
        original = error.__cause__ if isinstance(error.__cause__, OSError) else error
        return reason_of(original)
    return error.strerror or type(error).__name__
