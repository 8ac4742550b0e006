"""The request and response types of the handlers. They do not depend on the HTTP server."""

import base64
from collections.abc import AsyncGenerator, AsyncIterator, Callable, Sequence
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Protocol

from msgspec import Struct

from sos.base.timing.clock import IdSource

if TYPE_CHECKING:
    from sos.catalog.schema.model import AccessKeyId
    from sos.s3.access.account import AccountAuthorization
    from sos.s3.access.authorize import RequestAuthorization
    from sos.s3.audit import ChangeAudit
    from sos.s3.auth.caller import Caller
    from sos.s3.auth.sigv4 import Verified
    from sos.s3.client import Client
    from sos.s3.http.head import RequestHead
    from sos.s3.routing.target import Target
    from sos.service.catalog_access.session import CatalogSession

XML = ("Content-Type", "application/xml")


class ByteStream(Protocol):
    """A response body that is sent in chunks. The sender always closes it."""

    def __aiter__(self) -> AsyncIterator[memoryview]: ...

    async def restart(self, position: int) -> None:
        """Release the buffers, and continue at ``position`` bytes from the start of the stream."""
        ...

    async def aclose(self) -> None: ...


class RawBody(Protocol):
    """A request body as it arrives, with the transfer coding removed."""

    async def read(self) -> bytes:
        """Return the next chunk, or empty bytes at the end."""
        ...

    async def gather(self, bytes_max: int) -> None:
        """Wait briefly until about ``bytes_max`` bytes are buffered."""
        ...

    @property
    def is_ready(self) -> bool:
        """Whether ``read`` would return without waiting."""
        ...


@dataclass(slots=True)
class Exchange:
    """An authenticated or anonymous request, as a handler sees it.

    ``session`` and ``authorization`` do not exist until ``Authorizer.begin`` sets them, so a
    handler that is reached without authorization fails at its first use of the catalog.
    ListBuckets and CreateBucket get an ``account_authorization`` instead of an ``authorization``.
    """

    head: RequestHead
    target: Target
    verified: Verified
    access_key: AccessKeyId  # ``Caller.service_id``
    caller: Caller
    raw_body: RawBody
    client: Client
    is_memory_short: Callable[[], bool]  # whether the gateway is low on memory
    session: CatalogSession = field(init=False, repr=False)
    authorization: RequestAuthorization = field(init=False, repr=False)
    account_authorization: AccountAuthorization = field(init=False, repr=False)

    @property
    def audit(self) -> ChangeAudit:
        assert self.client.audit is not None, "a GET or HEAD has no audit fields"
        return self.client.audit


class Response(Struct, frozen=True):
    """The response of a handler.

    ``content_length`` is required with a ``stream``. For HEAD it is the length that GET would send.
    ``chunks`` is a body of unknown length, whose non-empty chunks are sent as they are yielded.
    """

    status: int = 200
    headers: Sequence[tuple[str, str]] = ()
    body: bytes = b""
    stream: ByteStream | None = None
    content_length: int | None = None
    chunks: AsyncGenerator[bytes] | None = None


def xml_response(document: bytes | str, headers: list[tuple[str, str]] | None = None) -> Response:
    """Return a 200 response with an XML document."""
    body = document.encode() if isinstance(document, str) else document
    return Response(headers=[XML, *(headers or ())], body=body)


class RequestIds:
    """Generates ``x-amz-request-id`` (16 uppercase hex digits) and ``x-amz-id-2``."""

    def __init__(self, ids: IdSource) -> None:
        self._session = ids.random_bytes(4).hex().upper()
        self._host = base64.b64encode(ids.random_bytes(33)).decode("ascii")  # 44 characters, no "="
        self._count = 0

    def start_host_ids_with(self, prefix: str) -> None:
        self._host = prefix + self._host[len(prefix) :]

    def next(self) -> str:
        """Return a new request id."""
        self._count = (self._count + 1) & 0xFFFFFFFF
        return f"{self._session}{self._count:08X}"

    def host_id(self, request_id: str) -> str:
        """Return the ``x-amz-id-2`` of a request: 60 characters that look like base64."""
        return self._host + request_id
