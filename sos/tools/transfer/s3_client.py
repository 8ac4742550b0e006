"""An asyncio client for any S3 store, with retries, region discovery and resumed downloads.

The client sends keys exactly as given, and never decodes a body. It retries every request,
so callers must send only idempotent ones.
"""

import asyncio
import hashlib
import random
import re
import ssl
from base64 import b64encode
from collections.abc import AsyncGenerator, AsyncIterator, Mapping, Sequence
from contextlib import asynccontextmanager, suppress
from copy import replace
from typing import Final, Self

from msgspec import Struct
from yarl import URL

from sos.base.errors import StartRefused
from sos.base.reporting.log_text import printable
from sos.base.timing.backoff import Backoff
from sos.base.timing.clock import SystemClock
from sos.net.http_connection import ConnectFailed, HandshakeFailed
from sos.shared.signer import Query, Signer, encode_query
from sos.shared.signing_keys import EMPTY_SHA256, UNSIGNED_PAYLOAD
from sos.tools.transfer.s3_endpoint import REGION_NAME
from sos.tools.transfer.s3_keys import KeyCache, Keys
from sos.tools.transfer.s3_replies import (
    CredentialsExpired,
    Reply,
    S3Refused,
    S3Unreachable,
)
from sos.tools.transfer.s3_settings import S3Settings
from sos.tools.transfer.transport import ProxyRefused, Response, read_reply

_DOCUMENT_BYTES_MAX: Final = 64 * 1024 * 1024
_ERROR_BYTES_MAX: Final = 1024 * 1024
_HASHED_IN_LOOP_BYTES_MAX: Final = 256 * 1024
_REGION_CHANGES_MAX: Final = 2
_RENEWALS_MAX: Final = 2
_CONTENT_RANGE: Final = re.compile(r"bytes (\d{1,20})-(\d{1,20})/")


class RetryPolicy(Struct, frozen=True, kw_only=True):
    """When the client repeats a request. The pause doubles after each failure, with jitter."""

    attempts: int = 14  # These take one to two minutes.
    first_contact_attempts: int = 3  # A store that has never answered is probably misaddressed.
    first_pause_s: float = 0.1
    pause_s_max: float = 20.0
    connect_s: float = 10.0
    stall_s: float = 60.0  # The longest time without a byte in either direction.


class _Request(Struct, frozen=True):
    method: str
    bucket: str
    key: str
    query: Query
    headers: Mapping[str, str]
    body: bytes = b""
    # Some stores decompress an object that is stored with gzip, unless the request accepts gzip.
    accepts_gzip: bool = False
    stored_bytes: int | None = None
    is_anonymous: bool = False


class S3Client:
    """A pool of connections to one store. Use it with ``async with``.

    All methods raise S3Refused for an error reply, S3Unreachable if no reply arrives, and
    CredentialsExpired. Callers limit their own concurrency.
    """

    def __init__(self, settings: S3Settings, retry: RetryPolicy | None = None) -> None:
        self.endpoint = settings.endpoint
        self._settings = settings
        self._retry = retry or RetryPolicy()
        self._regions: dict[str, str] = {}  # by bucket
        self._signers: dict[str, Signer] = {}  # by region
        self._keys = KeyCache(settings.keys)
        self._has_answered = False
        self._has_succeeded = False
        self._transport = settings.transport(
            settings.tls,
            settings.proxy,
            connect_s=self._retry.connect_s,
            stall_s=self._retry.stall_s,
        )

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self._transport.close()

    async def access_key(self) -> str:
        """Return the id of the key that signs requests."""
        return (await self._keys.current()).credentials.access_key

    async def request(
        self,
        method: str,
        bucket: str = "",
        key: str = "",
        *,
        query: Query = (),
        headers: Mapping[str, str] | None = None,
        body: bytes = b"",
        reply_bytes_max: int = _DOCUMENT_BYTES_MAX,
    ) -> Reply:
        """Send one request and return its whole 2xx reply. The store verifies ``body`` by MD5."""
        headers = dict(headers or {})
        if method in ("PUT", "POST"):
            is_large = len(body) > _HASHED_IN_LOOP_BYTES_MAX
            headers["content-md5"] = await asyncio.to_thread(_md5, body) if is_large else _md5(body)
            headers["content-length"] = str(len(body))
        request = _Request(method, bucket, key, query, headers, body, accepts_gzip=method == "HEAD")
        backoff = Backoff(self._retry.first_pause_s, self._retry.pause_s_max)
        while True:
            try:
                response = await self._send(request)
                reply = await read_reply(response, reply_bytes_max, self._describe(request))
                may_be_object = method == "GET" and key
                if not may_be_object and reply.is_error_document:
                    raise self._refusal(request, reply)
                return reply
            except (S3Refused, OSError) as error:
                await self._back_off(request, error, backoff)

    async def is_public(self, method: str, bucket: str, key: str, query: Query) -> bool:
        """Return whether the store accepts this request without a signature."""
        try:
            response = await self._open(_Request(method, bucket, key, query, {}, is_anonymous=True))
        except S3Refused as error:
            if error.is_transient:
                raise
            return False
        response.release()
        return True

    @asynccontextmanager
    async def download(
        self,
        bucket: str,
        key: str,
        *,
        query: Query = (),
        headers: Mapping[str, str] | None = None,
        stored_bytes: int | None = None,
    ) -> AsyncIterator[Download]:
        """Start a GET of an object's stored bytes. A Range header and ``partNumber`` are allowed.

        ``stored_bytes`` is the object's listed size. It exposes a proxy that compresses replies
        without marking them.
        """
        request = _Request(
            "GET", bucket, key, query, headers or {}, accepts_gzip=True, stored_bytes=stored_bytes
        )
        response = await self._open(request)
        chunks = self._stream(request, response)
        try:
            yield Download(
                status=response.status,
                headers=response.headers,
                raw_headers=response.raw_headers,
                size=_length_of(response),
                chunks=chunks,
            )
        finally:
            await chunks.aclose()
            response.release()

    async def _stream(self, request: _Request, response: Response) -> AsyncGenerator[bytes]:
        """Yield the body. After a broken connection, request the rest of the same object."""
        etag = response.headers.get("etag")
        offset, last = _range_of(response)
        request = replace(request, accepts_gzip=_is_gzip(response))
        backoff = Backoff(self._retry.first_pause_s, self._retry.pause_s_max)
        while True:
            try:
                while chunk := await response.read_chunk():
                    offset += len(chunk)
                    backoff.reset()
                    yield chunk
                return
            except OSError as error:
                if etag is None:
                    raise self._unreachable(request, error) from error
                await self._back_off(request, error, backoff)
            finally:
                response.release()
            query = [pair for pair in request.query if pair[0] != "partNumber"]
            headers = {name.lower(): value for name, value in request.headers.items()}
            headers |= {"range": f"bytes={offset}-{last}", "if-match": etag}
            response = await self._open(replace(request, query=query, headers=headers))
            if _range_of(response)[0] != offset or response.headers.get("etag") != etag:
                response.release()
                raise S3Unreachable(f"cannot resume the download ({self._describe(request)})")

    async def _open(self, request: _Request) -> Response:
        backoff = Backoff(self._retry.first_pause_s, self._retry.pause_s_max)
        while True:
            try:
                return await self._send(request)
            except (S3Refused, OSError) as error:
                await self._back_off(request, error, backoff)

    async def _send(self, request: _Request) -> Response:
        """Make one attempt, with valid keys. Returns a 2xx response with an unread body."""
        for _ in range(_RENEWALS_MAX + 1):
            keys = await self._keys.current()
            try:
                response = await self._send_in_region(request, keys)
                if request.accepts_gzip and _is_compressed_in_transit(request, response):
                    response.release()
                    return await self._send_in_region(replace(request, accepts_gzip=False), keys)
                return response
            except S3Refused as error:
                if not await self._renew_keys(request, keys, error):
                    raise
                refusal = error.cause
        raise CredentialsExpired(refusal, "newer keys failed too", self._settings.keys.origin)

    async def _renew_keys(self, request: _Request, used: Keys, refusal: S3Refused) -> bool:
        """Replace the keys if they have expired, and return whether there are newer ones."""
        if request.is_anonymous:
            return False
        if refusal.is_expired or (refusal.is_unknown_key and self._has_succeeded):
            await self._keys.replace(used, refusal.cause)
            return True
        if request.method == "HEAD" and used.session_token and refusal.status in (400, 403):
            # The reply to a HEAD has no error code, so a GET has to test the token.
            with suppress(S3Refused):
                await self.request("GET", request.bucket, query=[("location", "")])
            return await self._keys.current() != used
        return False

    async def _send_in_region(self, request: _Request, keys: Keys) -> Response:
        changes = 0
        while True:
            region = self._regions.get(request.bucket, self._settings.region)
            response = await self._send_to(region, request, keys)
            if 200 <= response.status < 300:
                self._has_answered = self._has_succeeded = True
                return response
            reply = await read_reply(response, _ERROR_BYTES_MAX, self._describe(request))
            refusal = self._refusal(request, reply)
            self._check_route(request, refusal)
            self._has_answered = True
            is_elsewhere = refusal.region != region and REGION_NAME.fullmatch(refusal.region)
            if not is_elsewhere or refusal.status not in (301, 307, 400):
                raise refusal
            if changes == _REGION_CHANGES_MAX:
                raise refusal
            changes += 1
            self._regions[request.bucket] = refusal.region

    def _check_route(self, request: _Request, refusal: S3Refused) -> None:
        """Raise a better error than ``refusal`` if the proxy or the endpoint's path is at fault."""
        is_from_store = refusal.code or refusal.region or "x-amz-request-id" in refusal.headers
        if self._settings.proxy and not is_from_store and not self._has_answered:
            raise ProxyRefused(refusal.status)
        if self._settings.has_path and not request.key and refusal.code == "NoSuchKey":
            raise StartRefused(
                f"{self.endpoint!r} is not an S3 endpoint: remove the bucket's name from it"
            )

    async def _send_to(self, region: str, request: _Request, keys: Keys) -> Response:
        if region not in self._signers:
            self._signers[region] = Signer(region)
        scheme, host, path = self._settings.locate(region, request.bucket, request.key)
        headers = request.headers
        if keys.session_token:
            headers = {**headers, "x-amz-security-token": keys.session_token}
        signed = self._signers[region].sign(
            keys.credentials,
            method=request.method,
            host=host,
            path=path,
            query=request.query,
            headers=headers,
            payload_hash=UNSIGNED_PAYLOAD if request.body else EMPTY_SHA256,
            now_ms=SystemClock().wall_ms(),
        )
        if request.is_anonymous:
            signed = {"host": host}
        # Proxies rewrite this header, so the signature does not cover it.
        signed["accept-encoding"] = "gzip" if request.accepts_gzip else "identity"
        query = f"?{encode_query(request.query)}" if request.query else ""
        url = URL(f"{scheme}://{host}{path}{query}", encoded=True)  # Keeps "." and ".." segments.
        return await self._transport.send(request.method, url, signed, request.body)

    async def _back_off(self, request: _Request, error: Exception, backoff: Backoff) -> None:
        """Pause before the next attempt, or raise if there must be none."""
        pause_s = backoff.next_pause_s()
        retry = self._retry
        attempts = retry.attempts if self._has_answered else retry.first_contact_attempts
        if isinstance(error, S3Refused):
            if not error.is_transient or backoff.failures >= attempts:
                raise error
        elif isinstance(error, HandshakeFailed) or backoff.failures >= attempts:
            raise self._unreachable(request, error) from error
        await asyncio.sleep(pause_s * random.uniform(0.5, 1))  # noqa: S311 - only jitter

    def _refusal(self, request: _Request, reply: Reply) -> S3Refused:
        return S3Refused(self._describe(request), reply, self._settings.keys.origin)

    def _unreachable(self, request: _Request, error: Exception) -> S3Unreachable:
        step = "check the endpoint and that the store is running"
        if self._settings.is_virtual_hosted:
            step += ", and that BUCKET.HOST has an address"
        if self._settings.proxy:
            step += f"; {self._settings.proxy.advice}"
        if isinstance(error, HandshakeFailed) and isinstance(
            error.cause, ssl.SSLCertVerificationError
        ):
            cause = str(error.cause)
            step = (
                "check the certificate's names and dates, and for a private certificate"
                " authority, set AWS_CA_BUNDLE to its certificate"
            )
        elif isinstance(error, ProxyRefused):
            cause = f"the proxy answered with the status {error.status}"
        elif isinstance(error, HandshakeFailed):
            cause = "the TLS handshake failed"
            step = "check whether the endpoint uses http://"
        elif isinstance(error, TimeoutError):
            cause = "the store did not answer in time"
        elif isinstance(error, ConnectFailed):
            cause = f"cannot connect ({error.cause.strerror or error.cause})"
        else:
            cause = "the connection broke, or the reply is not valid HTTP"
        return S3Unreachable(f"{printable(cause)} for {self._describe(request)}; {step}")

    def _describe(self, request: _Request) -> str:
        path = f"{request.bucket}/{request.key}" if request.key else request.bucket
        return printable(f"{request.method} {self.endpoint}/{path}")


class Download(Struct, frozen=True, kw_only=True):
    """A reply whose body is still arriving. ``chunks`` yields all of the body or raises."""

    status: int
    headers: Mapping[str, str]
    raw_headers: Sequence[tuple[bytes, bytes]]
    size: int | None  # None if the store sent no Content-Length.
    chunks: AsyncIterator[bytes]


def _is_gzip(response: Response) -> bool:
    return "gzip" in response.headers.get("content-encoding", "").lower()


def _is_compressed_in_transit(request: _Request, response: Response) -> bool:
    """Whether a proxy has compressed the body. Most proxies drop the length or change the ETag."""
    if not _is_gzip(response):
        return False
    etag = response.headers.get("etag", "")
    if _length_of(response) is None or etag.startswith("W/") or "gzip" in etag:
        return True
    return response.status == 200 and request.stored_bytes not in (None, _length_of(response))


def _length_of(response: Response) -> int | None:
    length = response.headers.get("content-length", "")
    return int(length) if length.isdecimal() else None


def _range_of(response: Response) -> tuple[int, str]:
    """The offsets of the body's first and last byte. The last is empty for a whole object."""
    found = _CONTENT_RANGE.match(response.headers.get("content-range", ""))
    return (int(found[1]), found[2]) if found else (0, "")


def _md5(body: bytes) -> str:
    return b64encode(hashlib.md5(body, usedforsecurity=False).digest()).decode()
