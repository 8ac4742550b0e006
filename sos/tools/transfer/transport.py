"""What the clients of S3 and of STS need from HTTP.

Commands use ``direct_transport``, which loads quickly. Backup, restore and import use
``pooled_transport``, which runs many transfers in one thread and supports proxies.
"""

import ssl
from collections.abc import Mapping, Sequence
from typing import ClassVar, Protocol

from yarl import URL

from sos.tools.transfer.s3_proxy import Proxy
from sos.tools.transfer.s3_replies import Reply, S3ClientError


class ProxyRefused(OSError):
    """The proxy answered in place of the store."""

    def __init__(self, status: int) -> None:
        self.status = status


class Response(Protocol):
    """A response whose body is still arriving. Look up ``headers`` by lower-case names."""

    status: int
    headers: Mapping[str, str]
    raw_headers: Sequence[tuple[bytes, bytes]]

    async def read_chunk(self) -> bytes:
        """Return the next part of the body, or b"" at its end. Raises: OSError."""

    def release(self) -> None:
        """Give the connection back, or close it if the body has not been read."""


class Transport(Protocol):
    """A pool of connections. It never follows a redirect or decodes a body."""

    supports_proxy: ClassVar[bool]

    def __init__(
        self, tls: ssl.SSLContext | None, proxy: Proxy | None, *, connect_s: float, stall_s: float
    ) -> None:
        """``stall_s`` is the longest time without a byte in either direction."""

    async def send(
        self, method: str, url: URL, headers: Mapping[str, str], body: bytes
    ) -> Response:
        """Raises: ConnectFailed, HandshakeFailed, ProxyRefused, TimeoutError or another OSError."""

    async def close(self) -> None: ...


async def read_reply(response: Response, bytes_max: int, request: str) -> Reply:
    """Read the whole body. Raises: S3ClientError that names ``request``, above ``bytes_max``."""
    chunks = []
    size = 0
    try:
        while chunk := await response.read_chunk():
            size += len(chunk)
            if size > bytes_max:
                raise S3ClientError(f"{request}: the reply exceeds {bytes_max} bytes")
            chunks.append(chunk)
    finally:
        response.release()
    return Reply(
        status=response.status,
        headers=response.headers,
        raw_headers=response.raw_headers,
        body=b"".join(chunks),
    )
