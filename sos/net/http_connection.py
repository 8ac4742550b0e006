"""The HTTP connection of every command, on the standard library's client.

Importing aiohttp would take longer than all other work of a command. The calls here block, and a
name lookup can hang, so callers run them as a ``BackgroundCall`` and may abandon them.
"""

import errno
import io
import os
import selectors
import socket
import ssl
import threading
import time
from collections import deque
from collections.abc import Iterator, Mapping
from contextlib import contextmanager, suppress
from http import client
from typing import Final

from msgspec import Struct

_NEXT_ADDRESS_S: Final = 0.25  # RFC 8305, section 5
_IDLE_S_MAX: Final = 15.0  # A firewall may forget an older connection without closing it.
_CHUNK_BYTES: Final = 256 * 1024


class ConnectFailed(OSError):
    """No connection was opened, so no request was sent."""

    def __init__(self, cause: OSError) -> None:
        self.cause = cause


class HandshakeFailed(OSError):
    """TLS failed before a request was sent."""

    def __init__(self, cause: ssl.SSLError) -> None:
        self.cause = cause


class ResponseHead(Struct, frozen=True):
    status: int
    headers: Mapping[str, str]  # with lower-case names, and the first value of each
    raw_headers: list[tuple[bytes, bytes]]


class _WholeLines(io.BufferedReader):
    def readline(self, size: int | None = -1, /) -> bytes:
        """Return a line, or its first ``size`` bytes. Raises: IncompleteRead, if it has no end."""
        line = super().readline(size)
        if not line.endswith(b"\n") and len(line) != size:
            raise client.IncompleteRead(line)
        return line


class _Response(client.HTTPResponse):
    """Fails if the connection closes within the head.

    The base class takes that for the end of the headers, and so for a response with an empty body.
    """

    def begin(self) -> None:
        self.fp = _WholeLines(self.fp.detach())
        super().begin()


class HttpConnection:
    """Sends requests one at a time. It uses no proxy, and never redirects or retries.

    Every call raises only OSError. Any thread may call ``close``, which ends a running call.
    """

    def __init__(self, host: str, port: int, tls: ssl.SSLContext | None) -> None:
        self._host = host
        self._port = port
        self._tls = tls
        self._socket: socket.socket | None = None
        self._response: client.HTTPResponse | None = None  # Its body is not fully read.
        self._used_s = 0.0
        self._is_closed = False
        self._reading = threading.Lock()

    def connect(self, connect_s: float, stall_s: float) -> None:
        """Open the connection, unless the last one can be used again.

        ``stall_s`` bounds the TLS handshake and each later wait for the server.

        Raises: ConnectFailed, HandshakeFailed, TimeoutError in the handshake.
        """
        if self._is_still_open(stall_s):
            return
        self._disconnect()
        try:
            opened = _connect(self._host, self._port, connect_s)
        except OSError as error:
            raise ConnectFailed(error) from error
        except ValueError as error:
            raise ConnectFailed(OSError(None, "the host name is not valid")) from error
        opened.settimeout(stall_s)
        self._socket = opened if self._tls is None else self._handshake(opened, self._tls)
        if self._is_closed:
            self._disconnect()

    def request(
        self, method: str, target: str, headers: Mapping[str, str], body: bytes = b""
    ) -> ResponseHead:
        """Send a request on the open connection. ``target`` must be percent-encoded."""
        http = client.HTTPConnection(self._host, self._port)
        http.default_port = client.HTTP_PORT if self._tls is None else client.HTTPS_PORT
        http.auto_open = 0  # It would connect without TLS.
        http.sock = self._socket
        http.response_class = _Response
        fields = {name: text.encode(errors="surrogateescape") for name, text in headers.items()}
        with self._using_socket():
            # A server may refuse a request, and close the connection, before the body has arrived.
            with suppress(ConnectionError, ssl.SSLEOFError):
                http.request(method, target, body or None, {"User-Agent": b"sos", **fields})
            self._response = response = http.getresponse()
        lines = response.getheaders()
        raw_headers = [(name.encode("latin-1"), text.encode("latin-1")) for name, text in lines]
        first_values = {name.lower(): text for name, text in reversed(lines)}
        return ResponseHead(response.status, first_values, raw_headers)

    def read_chunk(self, bytes_max: int = _CHUNK_BYTES) -> bytes:
        """Return the next bytes of the response's body, or b"" at its end."""
        with self._using_socket():
            if (response := self._response) is None:
                return b""
            chunk = response.read1(min(bytes_max, _CHUNK_BYTES))
            if not chunk and response.length:
                raise client.IncompleteRead(b"")
            if not chunk or response.length == 0:
                response.close()
                self._response = None
                self._used_s = time.monotonic()
        return chunk

    def read(self, bytes_max: int) -> bytes:
        """Return the response's body, or its first ``bytes_max`` bytes."""
        body = bytearray()
        while len(body) < bytes_max and (chunk := self.read_chunk(bytes_max - len(body))):
            body += chunk
        return bytes(body)

    @property
    def is_idle(self) -> bool:
        """Whether the last response was read to its end, so that another request may follow."""
        return self._response is None and not self._is_closed

    def close(self) -> None:
        self._is_closed = True
        if (opened := self._socket) is not None:
            # This wakes a reading thread. SSLSocket's own method would switch TLS off first.
            with suppress(OSError):
                socket.socket.shutdown(opened, socket.SHUT_RDWR)
        # A call that still runs disconnects when it ends.
        if self._reading.acquire(blocking=False):
            self._disconnect()
            self._reading.release()

    @contextmanager
    def _using_socket(self) -> Iterator[None]:
        try:
            with self._reading:
                yield
        except client.IncompleteRead as error:
            raise OSError(None, "the connection closed without a complete response") from error
        except (client.HTTPException, ValueError) as error:  # Their texts quote the server.
            raise OSError(None, "the response is not valid HTTP") from error
        finally:
            if self._is_closed:
                self.close()
        if self._is_closed:  # After ``close``, a body without a length would look complete.
            raise ConnectionAbortedError

    def _handshake(self, opened: socket.socket, tls: ssl.SSLContext) -> ssl.SSLSocket:
        try:
            with opened:  # ``wrap_socket`` takes over the descriptor.
                return tls.wrap_socket(opened, server_hostname=self._host.rstrip("."))
        except (ssl.SSLEOFError, ssl.SSLZeroReturnError) as error:  # A node is starting or busy.
            raise ConnectFailed(OSError(errno.ECONNRESET, "Connection reset by peer")) from error
        except ssl.SSLError as error:
            raise HandshakeFailed(error) from error
        except ConnectionError as error:
            raise ConnectFailed(error) from error

    def _is_still_open(self, stall_s: float) -> bool:
        opened = self._socket
        if opened is None or not self.is_idle or time.monotonic() - self._used_s > _IDLE_S_MAX:
            return False
        with suppress(OSError):
            opened.setblocking(False)
            try:
                opened.recv(1)  # This returns only if the server has closed or sent too much.
            except BlockingIOError, ssl.SSLWantReadError:
                opened.settimeout(stall_s)
                return True
        return False

    def _disconnect(self) -> None:
        for resource in (self._response, self._socket):
            if resource is not None:
                resource.close()
        self._response = self._socket = None


def _connect(host: str, port: int, timeout_s: float) -> socket.socket:
    """Return a connection to the first address that answers. The attempts overlap."""
    name = host.encode() if host.isascii() else host  # A text would load the IDNA codec.
    addresses = deque(socket.getaddrinfo(name, port, type=socket.SOCK_STREAM))
    deadline_s = time.monotonic() + timeout_s
    failure = OSError(None, "the host name has no address")
    attempts: set[socket.socket] = set()
    try:
        with selectors.DefaultSelector() as selector:
            while addresses or selector.get_map():
                if addresses:
                    family, kind, protocol, _, address = addresses.popleft()
                    try:
                        attempts.add(attempt := socket.socket(family, kind, protocol))
                        attempt.setblocking(False)
                        attempt.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
                        with suppress(BlockingIOError):
                            attempt.connect(address)
                    except OSError as error:
                        failure = error
                        continue
                    selector.register(attempt, selectors.EVENT_WRITE, attempt)
                if (left_s := deadline_s - time.monotonic()) <= 0:
                    raise TimeoutError
                for key, _ in selector.select(min(left_s, _NEXT_ADDRESS_S)):
                    ready: socket.socket = key.data
                    selector.unregister(ready)
                    if not (code := ready.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR)):
                        attempts.remove(ready)
                        return ready
                    failure = OSError(code, os.strerror(code))
        raise failure
    finally:
        for attempt in attempts:
            attempt.close()
