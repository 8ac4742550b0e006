"""Sends requests to an admin port within a deadline, and says why one failed."""

import ssl
import time
from collections.abc import Callable
from typing import Final

from sos.admin.endpoint import AdminEndpoint
from sos.host.background_call import BackgroundCall
from sos.net.connection_errors import reason_of
from sos.net.http_connection import ConnectFailed, HandshakeFailed, HttpConnection

_RESPONSE_BYTES_MAX: Final = 16 * 1024 * 1024
_WAIT_S_MAX: Final = 0.1  # On Windows, Ctrl-C does not interrupt a wait for a thread.


class RequestFailed(Exception):
    """No complete HTTP response arrived. The message gives the cause."""


class AdminConnection:
    """Sends requests one at a time. Ctrl-C raises KeyboardInterrupt, and ``close`` cancels."""

    def __init__(self, endpoint: AdminEndpoint, timeout_s: float, *, connect_s: float) -> None:
        """``timeout_s`` bounds each request, from connecting to the last byte of the response.

        ``connect_s`` bounds the part until the connection is open, including TLS.
        """
        self._timeout_s = timeout_s
        self._connect_s = connect_s
        self._http = HttpConnection(endpoint.host, endpoint.port, endpoint.tls)

    def request(
        self, method: str, path: str, payload: bytes, headers: dict[str, str]
    ) -> tuple[int, bytes]:
        """Return the response's status and body. Raises: RequestFailed, HandshakeFailed."""

        def exchange() -> tuple[int, bytes]:
            fields = {"Content-Type": "application/json", **headers}
            head = self._http.request(method, path, fields, payload)
            return head.status, self._http.read(_RESPONSE_BYTES_MAX)

        start_s = time.monotonic()
        connect_s = min(self._connect_s, self._timeout_s)
        late = f"none within {self._timeout_s:.0f} s"
        _run_until(
            start_s + connect_s,
            lambda: self._http.connect(connect_s, self._timeout_s),
            f"no connection within {connect_s:.0f} s" if connect_s < self._timeout_s else late,
        )
        return _run_until(start_s + self._timeout_s, exchange, late)

    def close(self) -> None:
        self._http.close()


def _run_until[T](deadline_s: float, call: Callable[[], T], late: str) -> T:
    """Run ``call``. ``late`` is the cause to report after the deadline."""
    running = BackgroundCall(call)
    while not running.is_done:
        if (left_s := deadline_s - time.monotonic()) <= 0:
            raise RequestFailed(late)
        running.wait(min(left_s, _WAIT_S_MAX))
    try:
        return running.result()
    except HandshakeFailed:
        raise
    except OSError as error:
        match error.cause if isinstance(error, ConnectFailed) else error:
            case TimeoutError():
                raise RequestFailed(late) from error
            case ssl.SSLError():  # Its errno is not that of the system.
                raise RequestFailed("the TLS connection failed") from error
            case cause:
                raise RequestFailed(reason_of(cause)) from error
