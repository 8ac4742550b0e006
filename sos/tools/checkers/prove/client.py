"""A keep-alive HTTP connection that signs requests with SigV4 and reads complete responses.

The signer shares no code with the SOS server, so that the two cannot share a bug. The client never
retries, because every attempt is one operation of a history.
"""

import asyncio
import hashlib
import hmac
import ssl
import time
from collections.abc import Callable, Iterable
from functools import lru_cache
from math import inf
from typing import cast
from urllib.parse import quote

from msgspec import Struct

EMPTY_SHA256 = hashlib.sha256(b"").hexdigest()
UNSIGNED = "UNSIGNED-PAYLOAD"
_HEAD_BYTES_MAX = 256 * 1024
_DEFAULT_PORTS = {False: 80, True: 443}  # by whether TLS is used; omitted from the Host header


class ConnectionLost(Exception):
    """The connection failed. If ``sent`` is false, the request certainly had no effect."""

    def __init__(self, message: str, *, sent: bool) -> None:
        super().__init__(message)
        self.sent = sent


class InvalidResponse(ConnectionLost):
    """The response was not valid HTTP."""


class Credentials(Struct, frozen=True, kw_only=True):
    access_key: str
    secret_key: str
    region: str = "us-east-1"
    session_token: str = ""


class HttpResponse(Struct, frozen=True, kw_only=True):
    """A response. With ``keep_body=False``, ``body`` is empty and only ``body_bytes`` is set."""

    status: int
    headers: dict[str, str]
    body: bytes
    body_bytes: int


@lru_cache(maxsize=64)
def _signing_key(secret: str, date: str, region: str) -> bytes:
    key = b"AWS4" + secret.encode()
    for part in (date, region, "s3", "aws4_request"):
        key = hmac.digest(key, part.encode(), "sha256")
    return key


def encode_key(key: str) -> str:
    """Percent-encode a key for a request path."""
    return quote(key, safe="/-_.~")


def _canonical_query(query: str) -> str:
    if not query:
        return ""
    pairs = sorted(part if "=" in part else part + "=" for part in query.split("&"))
    return "&".join(pairs)


def signed_head(
    credentials: Credentials,
    *,
    method: str,
    host: str,
    path: str,
    query: str = "",
    headers: tuple[tuple[str, str], ...] = (),
    payload: str = EMPTY_SHA256,
    content_length: int | None = None,
) -> bytes:
    """Return the signed request line and headers.

    ``path`` and ``query`` must be percent-encoded, and header names must be in lower case.
    """
    stamp = time.strftime("%Y%m%dT%H%M%SZ", time.gmtime())
    date = stamp[:8]
    signed = [("host", host), ("x-amz-content-sha256", payload), ("x-amz-date", stamp), *headers]
    if credentials.session_token:
        signed.append(("x-amz-security-token", credentials.session_token))
    signed.sort()
    names = ";".join(name for name, _ in signed)
    block = "".join(f"{name}:{value}\n" for name, value in signed)
    canonical = f"{method}\n{path}\n{_canonical_query(query)}\n{block}\n{names}\n{payload}"
    scope = f"{date}/{credentials.region}/s3/aws4_request"
    digest = hashlib.sha256(canonical.encode()).hexdigest()
    to_sign = f"AWS4-HMAC-SHA256\n{stamp}\n{scope}\n{digest}"
    key = _signing_key(credentials.secret_key, date, credentials.region)
    signature = hmac.digest(key, to_sign.encode(), "sha256").hex()
    target = f"{path}?{query}" if query else path
    lines = [f"{method} {target} HTTP/1.1"]
    lines += [f"{name}: {value}" for name, value in signed]
    lines.append(
        f"authorization: AWS4-HMAC-SHA256 Credential={credentials.access_key}/{scope}, "
        f"SignedHeaders={names}, Signature={signature}"
    )
    if content_length is not None:
        lines.append(f"content-length: {content_length}")
    return ("\r\n".join(lines) + "\r\n\r\n").encode()


class _Chunks:
    """Decodes a chunked body (RFC 9112, 7.1)."""

    def __init__(self) -> None:
        self.body = bytearray()
        self.is_done = False
        self._waiting = bytearray()

    def feed(self, data: bytes) -> None:
        """Consume ``data``. Raises: ValueError, for an invalid chunk size."""
        self._waiting += data
        while not self.is_done:
            end = self._waiting.find(b"\r\n")
            if end < 0:
                return
            size = int(self._waiting[:end].partition(b";")[0], 16)
            whole = end + 2 + size + 2
            if size == 0:
                self.is_done = b"\r\n" in self._waiting[end + 2 :]
                return
            if len(self._waiting) < whole:
                return
            self.body += self._waiting[end + 2 : end + 2 + size]
            del self._waiting[:whole]


class Connection(asyncio.Protocol):
    """Sends one request at a time. After a lost connection, the next request reconnects."""

    def __init__(
        self,
        host: str,
        port: int,
        credentials: Credentials,
        *,
        tag: str = "",
        tls: ssl.SSLContext | None = None,
        answer_bytes_max: float = inf,
    ) -> None:
        self._address = (host, port)
        self._answer_bytes_max = answer_bytes_max  # applies only if the body is kept
        self._answer_bytes = 0
        self._tls = tls
        name = f"[{host}]" if ":" in host else host
        self._host = name if port == _DEFAULT_PORTS[tls is not None] else f"{name}:{port}"
        self._credentials = credentials
        self._transport: asyncio.Transport | None = None
        self._waiter: asyncio.Future[HttpResponse] | None = None
        self._buffer = bytearray()
        # status, headers, body length (None: until the connection ends)
        self._head: tuple[int, dict[str, str], int | None] | None = None
        self._chunks: _Chunks | None = None
        self._received = 0
        self._keep_body = True
        self._sink: Callable[[bytes], None] | None = None
        self._keeps = True  # whether keep-alive is the default for the response's HTTP version
        self._bodiless = False
        self._writable: asyncio.Event = asyncio.Event()
        self._writable.set()
        self.tag = tag or f"{host}:{port}"

    # --- asyncio.Protocol ---
    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast(asyncio.Transport, transport)  # uvloop's transport is not a subclass

    def pause_writing(self) -> None:
        self._writable.clear()

    def resume_writing(self) -> None:
        self._writable.set()

    def connection_lost(self, exc: Exception | None) -> None:
        self._transport = None
        self._writable.set()
        if self._head is not None and self._head[2] is None and self._chunks is None:
            self._finish(len(self._buffer))
        self._fail(ConnectionLost(f"connection lost: {exc}", sent=True))

    def data_received(self, data: bytes) -> None:
        try:
            self._take(data)
        except ValueError, IndexError:
            self._fail(
                InvalidResponse(f"the response is not HTTP: {bytes(data[:40])!r}", sent=True)
            )
            self.close()

    def _take(self, data: bytes) -> None:
        self._answer_bytes += len(data)
        if self._keep_body and self._answer_bytes > self._answer_bytes_max:
            raise ValueError("too long")
        if self._head is None:
            self._buffer += data
            if not self._parse_head():
                return
        elif self._chunks is not None:
            self._chunks.feed(data)
        elif self._keep_body:
            self._buffer += data
            self._received += len(data)
        else:
            self._received += len(data)
            if self._sink is not None:
                self._sink(data)
        assert self._head is not None
        length = self._head[2]
        if self._chunks is not None and self._chunks.is_done:
            self._buffer = self._chunks.body
            self._finish(len(self._buffer))
        elif length is not None and self._received >= length:
            self._finish(length)

    def _finish(self, length: int) -> None:
        """Deliver the complete response."""
        assert self._head is not None
        status, headers, _ = self._head
        is_kept = headers.get("connection", "keep-alive" if self._keeps else "close").lower()
        body = bytes(self._buffer[:length]) if self._keep_body else b""
        self._reset()
        if is_kept == "close":
            self.close()
        if self._waiter is not None and not self._waiter.done():
            self._waiter.set_result(
                HttpResponse(status=status, headers=headers, body=body, body_bytes=length)
            )

    # --- parsing ---
    def _parse_head(self) -> bool:
        end = self._buffer.find(b"\r\n\r\n")
        if end < 0:
            if len(self._buffer) > _HEAD_BYTES_MAX or not b"HTTP/1.".startswith(self._buffer[:7]):
                raise ValueError("not HTTP")
            return False
        lines = self._buffer[:end].decode("latin-1").split("\r\n")
        if not lines[0].startswith("HTTP/1."):
            raise ValueError("not HTTP")
        version, number = lines[0].split(" ", 2)[:2]
        status = int(number)
        self._keeps = version != "HTTP/1.0"  # RFC 9112, 9.3
        del self._buffer[: end + 4]
        if status == 100:
            return bool(self._buffer) and self._parse_head()
        headers = {}
        for line in lines[1:]:
            name, _, value = line.partition(":")
            headers[name.lower()] = value.strip()
        bodiless = self._bodiless or status in (204, 304)
        length: int | None = 0
        if not bodiless:
            if headers.get("transfer-encoding", "").lower() == "chunked":
                length = None
                self._chunks = _Chunks()
                self._chunks.feed(bytes(self._buffer))
            elif "content-length" in headers:
                length = int(headers["content-length"])
            else:
                length = None
        self._head = (status, headers, length)
        self._received = len(self._buffer)
        if self._sink is not None and status == 200 and length:
            self._keep_body = False
            self._sink(bytes(self._buffer))
        if not self._keep_body:
            self._buffer.clear()
        return True

    def _reset(self) -> None:
        self._head = None
        self._chunks = None
        self._received = 0
        self._answer_bytes = 0
        self._buffer.clear()

    def _fail(self, error: Exception) -> None:
        self._reset()
        if self._waiter is not None and not self._waiter.done():
            self._waiter.set_exception(error)

    def close(self) -> None:
        """Abort the connection. The next request opens a new one."""
        if self._transport is not None:
            self._transport.abort()
            self._transport = None

    # --- use ---
    async def request(
        self,
        method: str,
        path: str,
        *,
        query: str = "",
        body: bytes | memoryview = b"",
        repeat: tuple[bytes, int] | None = None,
        headers: tuple[tuple[str, str], ...] = (),
        payload: str | None = None,
        keep_body: bool = True,
        sink: Callable[[bytes], None] | None = None,
        timeout_s: float = 30.0,
    ) -> HttpResponse:
        """Send one signed request and read its response. Raises: ConnectionLost, TimeoutError.

        For a body that is too large for memory, pass ``repeat`` as (piece, count) instead of
        ``body``. Such a body is sent unsigned.

        ``sink`` receives the body of a 200 response with a Content-Length as it arrives, and the
        response's ``body`` is then empty. The body of any other response is kept.
        """
        loop = asyncio.get_running_loop()
        if self._transport is None:
            try:
                async with asyncio.timeout(min(timeout_s, 5.0)):
                    await loop.create_connection(lambda: self, *self._address, ssl=self._tls)
            except (OSError, TimeoutError) as error:
                raise ConnectionLost(f"cannot connect: {error}", sent=False) from error
            if self._transport is None:
                raise ConnectionLost("connection closed immediately", sent=False)
        if repeat is not None:
            payload = UNSIGNED
        if payload is None:
            payload = hashlib.sha256(body).hexdigest() if body else EMPTY_SHA256
        length = len(body) if repeat is None else len(repeat[0]) * repeat[1]
        has_body = bool(length) or method in ("PUT", "POST")
        head = signed_head(
            self._credentials,
            method=method,
            host=self._host,
            path=path,
            query=query,
            headers=headers,
            payload=payload,
            content_length=length if has_body else None,
        )
        self._keep_body = keep_body or sink is not None
        self._sink = sink
        self._bodiless = method == "HEAD"
        self._waiter = loop.create_future()
        try:
            async with asyncio.timeout(timeout_s):
                if length <= 65_536:
                    self._transport.write(head + bytes(body))
                elif repeat is None:
                    view = memoryview(body)
                    pieces = range(0, length, 1 << 20)
                    await self._send_pieces(head, (view[at : at + (1 << 20)] for at in pieces))
                else:
                    await self._send_pieces(head, (repeat[0] for _ in range(repeat[1])))
                return await self._waiter
        except TimeoutError:
            self.close()
            raise
        finally:
            self._waiter = None

    async def _send_pieces(self, head: bytes, pieces: Iterable[bytes | memoryview]) -> None:
        assert self._transport is not None
        self._transport.write(head)
        for piece in pieces:
            if self._transport is None:
                return  # the waiter has the error, or an early response
            self._transport.write(piece)
            await self._writable.wait()
