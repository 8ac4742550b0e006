"""Sends signed S3 requests to the node's own gateways, over their private socket."""

import asyncio
import hashlib
import html
import re
from base64 import b64encode
from collections.abc import AsyncIterator, Mapping
from contextlib import asynccontextmanager
from typing import Final

import aiohttp
from aiohttp.client_proto import ResponseHandler
from msgspec import Struct
from yarl import URL

from sos.admin.client import CONNECT_S_MAX, RESPONSE_S_MAX
from sos.admin.console_messages import CONSOLE_HEADERS
from sos.base.timing.clock import Clock
from sos.console.backend import S3_HOST
from sos.console.call import Caller
from sos.console.responses import ConsoleError, NodeUnavailable
from sos.net.listener import adopt
from sos.net.private_socket import PrivateAddress, connect_now
from sos.shared.signer import Query, Signer, encode_query, object_path
from sos.shared.signing_keys import UNSIGNED_PAYLOAD

_SILENCE_S_MAX: Final = 900.0  # a large server-side copy sends nothing until it is complete
_RESPONSE_HEADERS_MAX: Final = 4096  # each pair of user metadata is a header
_NO_ANSWER: Final = "This node's S3 service did not answer. Try again, or use another node."


class S3Request(Struct, frozen=True, kw_only=True):
    """A request before signing. A streamed body needs ``content-length`` in ``headers``."""

    service: str = "s3"
    method: str = "GET"
    bucket: str = ""
    key: str = ""
    query: Query = ()
    headers: Mapping[str, str] = {}
    body: bytes | AsyncIterator[bytes] = b""


class S3Reply(Struct, frozen=True, kw_only=True):
    """A complete response."""

    status: int
    body: bytes

    def texts(self, element: str) -> list[str]:
        """Return the text of each XML element with this name. The XML is SOS's own output."""
        found = re.findall(f"<{element}>([^<]*)</{element}>", self.body.decode(errors="replace"))
        return [html.unescape(text) for text in found]

    def text(self, element: str) -> str:
        return next(iter(self.texts(element)), "")

    def checked(self) -> S3Reply:
        """Return the reply if it is a success. Raises: ConsoleError with S3's message."""
        if self.status >= 300:
            raise ConsoleError(self.status, self.text("Message") or f"S3 answered {self.status}.")
        return self


class _PrivateConnector(aiohttp.BaseConnector):
    def __init__(self, address: PrivateAddress) -> None:
        # aiohttp would repeat a request that fails on a reused connection, and a streamed body
        # cannot be repeated.
        super().__init__(force_close=True, limit=0)
        self._address = address

    async def _create_connection(
        self, req: object, traces: object, timeout: object
    ) -> ResponseHandler:
        protocol = ResponseHandler(asyncio.get_running_loop())
        await adopt(connect_now(self._address), protocol)
        return protocol


class S3Client:
    """An S3 client that forwards the browser's address and scheme, for bucket policies."""

    def __init__(self, address: PrivateAddress, signer: Signer, clock: Clock) -> None:
        self._signer = signer
        self._clock = clock
        self._http = aiohttp.ClientSession(
            connector=_PrivateConnector(address),
            cookie_jar=aiohttp.DummyCookieJar(),
            auto_decompress=False,
            skip_auto_headers=("Accept", "Accept-Encoding", "Content-Type"),
            headers=CONSOLE_HEADERS,
            timeout=aiohttp.ClientTimeout(connect=CONNECT_S_MAX, sock_read=_SILENCE_S_MAX),
            max_headers=_RESPONSE_HEADERS_MAX,
        )

    async def close(self) -> None:
        await self._http.close()

    async def fetch(
        self, caller: Caller, request: S3Request, *, timeout_s: float = RESPONSE_S_MAX
    ) -> S3Reply:
        """Send a request whose response is small. Raises: NodeUnavailable."""
        try:
            async with asyncio.timeout(timeout_s), self.open(caller, request) as response:
                return S3Reply(status=response.status, body=await response.read())
        except TimeoutError as error:
            raise NodeUnavailable(_NO_ANSWER) from error

    @asynccontextmanager
    async def open(
        self, caller: Caller, request: S3Request
    ) -> AsyncIterator[aiohttp.ClientResponse]:
        """Send a request, and provide the response for streaming. Raises: NodeUnavailable."""
        path = object_path(request.bucket, request.key)
        headers = dict(request.headers)
        if isinstance(request.body, bytes) and request.method in ("PUT", "POST"):
            digest = hashlib.md5(request.body, usedforsecurity=False).digest()
            headers["content-md5"] = b64encode(digest).decode()
        payload_hash = UNSIGNED_PAYLOAD
        if request.service != "s3":  # Only S3 accepts an unsigned body.
            assert isinstance(request.body, bytes)
            payload_hash = hashlib.sha256(request.body).hexdigest()
        headers = self._signer.sign(
            caller.credentials,
            method=request.method,
            host=S3_HOST,
            path=path,
            query=request.query,
            headers=headers,
            payload_hash=payload_hash,
            service=request.service,
            now_ms=self._clock.wall_ms(),
        )
        headers["x-forwarded-for"] = caller.browser.address or "unknown"
        headers["x-forwarded-proto"] = caller.browser.scheme
        try:
            async with self._http.request(
                request.method,
                URL(f"http://{S3_HOST}{path}?{encode_query(request.query)}", encoded=True),
                headers=headers,
                data=request.body or None,
                # Without this, a refusal would surface as a broken pipe while the body is sent.
                expect100=not isinstance(request.body, bytes),
                allow_redirects=False,
            ) as response:
                yield response
        except aiohttp.ClientError as error:
            raise NodeUnavailable(_NO_ANSWER) from error
