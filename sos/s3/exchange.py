"""What a handler sees of a request, and what it answers. Nothing here knows the HTTP server below."""

from __future__ import annotations

import base64
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, NamedTuple, Protocol

from sos.s3.client import Client as Client  # moved

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Callable, Sequence

    from sos.base.clock import IdSource
    from sos.catalog.schema.model import AccessKeyId, AccessKeyRecord
    from sos.s3.access.authorize import RequestAuthorization
    from sos.s3.auth.sigv4 import Verified
    from sos.s3.http.head import RequestHead
    from sos.s3.routing.target import Target
    from sos.service.session import CatalogSession

XML = ("Content-Type", "application/xml")


class ByteStream(Protocol):
    """A body that is sent piece by piece; closed whatever happens."""

    def __aiter__(self) -> AsyncIterator[memoryview]: ...

    async def restart(self, position: int) -> None:
        """Let go of what is in memory; the next piece begins ``position`` bytes after the first one's start."""
        ...

    async def aclose(self) -> None: ...


class RawBody(Protocol):
    """A request's body as it arrives, transfer coding removed."""

    async def read(self) -> bytes:
        """The next piece, empty at the end."""
        ...

    async def gather(self, bytes_max: int) -> None:
        """Until about so much can be read without waiting, or all that comes in a while."""
        ...

    @property
    def is_ready(self) -> bool:
        """Whether ``read`` would not wait."""
        ...


@dataclass(slots=True)
class Exchange:
    """An authenticated or anonymous request, as a handler sees it.

    ``session`` and ``authorization`` do not exist until ``Authorizer.begin`` sets them, so a
    handler that is reached without authorization fails at its first use of the catalog.
    ListBuckets and CreateBucket get a session but no ``authorization``.
    """

    head: RequestHead
    target: Target
    verified: Verified
    access_key: AccessKeyId
    key: AccessKeyRecord
    raw_body: RawBody
    client: Client
    is_memory_short: Callable[[], bool]  # whether the gateway is low on memory
    session: CatalogSession = field(init=False, repr=False)
    authorization: RequestAuthorization = field(init=False, repr=False)


class Response(NamedTuple):
    """An answer; a named tuple: one per request, on the hot path. ``content_length`` is needed for a stream, and tells a HEAD what GET would send."""

    status: int = 200
    headers: Sequence[tuple[str, str]] = ()
    body: bytes = b""
    stream: ByteStream | None = None
    content_length: int | None = None


def xml_response(document: bytes | str, headers: list[tuple[str, str]] | None = None) -> Response:
    """A 200 with a result document."""
    body = document.encode() if isinstance(document, str) else document
    return Response(headers=[XML, *(headers or ())], body=body)


class RequestIds:
    """``x-amz-request-id`` (16 of ``[0-9A-F]``) and ``x-amz-id-2`` of each request (s3.md 1.0)."""

    def __init__(self, ids: IdSource) -> None:
        self._session = ids.random_bytes(4).hex().upper()
        self._host = base64.b64encode(ids.random_bytes(33)).decode("ascii")  # 44 characters, no "="
        self._count = 0

    def next(self) -> str:
        """A new request id."""
        self._count = (self._count + 1) & 0xFFFFFFFF
        return f"{self._session}{self._count:08X}"

    def host_id(self, request_id: str) -> str:
        """``x-amz-id-2`` for a request id: base64 in form, 60 characters."""
        return self._host + request_id
