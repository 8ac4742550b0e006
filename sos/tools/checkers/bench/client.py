"""Sends single S3 requests and checks their responses, with as little CPU time as possible.

Digests are computed before the measurement, and a download is compared as it arrives.
"""

import hashlib
import os
from collections.abc import Callable
from typing import Final

from msgspec import Struct

from sos.base.limits import MIB
from sos.tools.checkers.bench.plan import LARGE_BYTES
from sos.tools.checkers.prove.client import (
    UNSIGNED,
    Connection,
    ConnectionLost,
    Credentials,
    HttpResponse,
)
from sos.tools.checkers.prove.s3 import Endpoint, xml_text

_TIMEOUT_S: Final = 30.0  # A transfer gets one more second for each MiB.
_DOCUMENT_BYTES_MAX: Final = 16 * MIB
_SMALL_BODIES: Final = 64
_LARGE_BODIES: Final = 4


class RequestFailed(Exception):
    """The store returned an error with ``status``, or did not respond (``status`` is 0)."""

    def __init__(self, message: str, status: int = 0, *, was_sent: bool = True) -> None:
        super().__init__(message)
        self.status = status
        self.may_have_applied = was_sent and (status == 0 or status >= 500)


class WrongResponse(Exception):
    """The store reported success, but its response contradicts what was written."""


class Body(Struct, frozen=True, kw_only=True):
    """An object's content. ``payload`` is its ``x-amz-content-sha256`` header."""

    data: memoryview
    md5: str
    payload: str


def make_bodies(size_bytes: int) -> tuple[Body, ...]:
    """Return several different random bodies, which overlap in one buffer."""
    is_large = size_bytes >= LARGE_BYTES
    count = _LARGE_BODIES if is_large else _SMALL_BODIES
    buffer = memoryview(os.urandom(size_bytes + count))
    return tuple(
        Body(
            data=data,
            md5=hashlib.md5(data, usedforsecurity=False).hexdigest(),
            payload=UNSIGNED if is_large else hashlib.sha256(data).hexdigest(),
        )
        for data in (buffer[start : start + size_bytes] for start in range(count))
    )


class _Comparison:
    """Compares a body that arrives in pieces with the expected bytes."""

    __slots__ = ("_expected", "_is_equal", "_offset")

    def __init__(self, expected: memoryview) -> None:
        self._expected = expected
        self._offset = 0
        self._is_equal = True

    def feed(self, piece: bytes) -> None:
        start = self._offset
        self._offset += len(piece)
        # ``startswith`` uses memcmp, while ``==`` on a memoryview unpacks each byte.
        self._is_equal &= piece.startswith(self._expected[start : self._offset])

    def matches(self) -> bool:
        return self._is_equal and self._offset == len(self._expected)


class Client:
    """One connection to a bucket. Keys must need no percent-encoding.

    Each call makes one attempt. Raises: RequestFailed, WrongResponse.
    """

    def __init__(
        self, endpoint: Endpoint, credentials: Credentials, bucket: str, *, size_bytes: int = 0
    ) -> None:
        self._endpoint = endpoint.name
        self._bucket = bucket
        self._timeout_s = _TIMEOUT_S + size_bytes / MIB
        self._connection = Connection(
            endpoint.host,
            endpoint.port,
            credentials,
            tls=endpoint.tls,
            answer_bytes_max=size_bytes + _DOCUMENT_BYTES_MAX,
        )

    def close(self) -> None:
        self._connection.close()

    async def put(self, key: str, body: Body) -> None:
        response = await self.request("PUT", key, body=body.data, payload=body.payload)
        self._check_etag("PUT", key, response, body)

    async def get(self, key: str, body: Body) -> None:
        """Download an object, and compare its bytes with ``body``."""
        comparison = _Comparison(body.data)
        response = await self.request("GET", key, sink=comparison.feed)
        comparison.feed(response.body)
        if not comparison.matches():
            raise WrongResponse(
                f"{self._failure('GET', key)}: the {response.body_bytes} bytes of the response "
                f"differ from the {len(body.data)} bytes that were written"
            )

    async def head(self, key: str, body: Body) -> None:
        response = await self.request("HEAD", key)
        length = response.headers.get("content-length", "")
        if length != str(len(body.data)):
            raise WrongResponse(
                f"{self._failure('HEAD', key)}: the length is {length[:40]!r}, but "
                f"{len(body.data)} bytes were written"
            )
        self._check_etag("HEAD", key, response, body)

    async def request(
        self,
        method: str,
        key: str = "",
        *,
        query: str = "",
        body: bytes | memoryview = b"",
        headers: tuple[tuple[str, str], ...] = (),
        payload: str | None = None,
        sink: Callable[[bytes], None] | None = None,
    ) -> HttpResponse:
        """Send a request for ``key``, or for the bucket, and return its successful response."""
        try:
            response = await self._connection.request(
                method,
                f"/{self._bucket}/{key}" if key else f"/{self._bucket}",
                query=query,
                body=body,
                headers=headers,
                payload=payload,
                sink=sink,
                timeout_s=self._timeout_s,
            )
        except ConnectionLost as error:
            message = f"{self._failure(method, key)}: {error}"
            raise RequestFailed(message, was_sent=error.sent) from error
        except TimeoutError as error:
            message = f"{self._failure(method, key)}: no response in {self._timeout_s:.0f} s"
            raise RequestFailed(message) from error
        if response.status not in (200, 204):
            document = response.body[:4096].decode(errors="replace")
            cause = f"{response.status} {xml_text(document, 'Code')}".strip()
            if explanation := xml_text(document, "Message"):
                cause += f" ({explanation})"
            raise RequestFailed(f"{self._failure(method, key)}: {cause}", response.status)
        return response

    def _check_etag(self, method: str, key: str, response: HttpResponse, body: Body) -> None:
        """Raise WrongResponse unless the ETag is the body's MD5, or the object is encrypted."""
        etag = response.headers.get("etag", "").removeprefix("W/").strip('"')
        # The ETag of an encrypted object need not be its MD5 (S3 API reference, "Object").
        if etag.lower() != body.md5 and "x-amz-server-side-encryption" not in response.headers:
            raise WrongResponse(
                f"{self._failure(method, key)}: the ETag is {etag[:80]!r}, but the MD5 of the "
                f"object is {body.md5}"
            )

    def _failure(self, method: str, key: str) -> str:
        """Return the start of the message about a failed request."""
        target = f"{self._endpoint}/{self._bucket}/{key}".removesuffix("/")
        return f"the store failed a {method} of {target}"
