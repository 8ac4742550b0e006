"""The routes that pass S3 requests and object bytes between the browser and the gateways.

Stored bytes are untrusted. They leave either as a sandboxed attachment, or inline with a type that
the console has recognized and that cannot run scripts in the console's origin.
"""

import asyncio
import re
from collections.abc import Mapping
from copy import replace
from typing import Final
from urllib.parse import parse_qsl, quote

import aiohttp
from aiohttp import web

from sos.base.limits import KIB, MIB
from sos.console.call import SILENCE_S_MAX, Call, body_length, read_body, stream_body
from sos.console.logins import Logins
from sos.console.responses import POLICY_HEADER, SECURITY_HEADERS, ConsoleError, respond
from sos.console.s3_client import S3Client, S3Reply, S3Request
from sos.console.uploads import Upload, UploadTracker
from sos.s3.protocol.metadata import (
    META_PREFIX,
    OWN_WORD_PREFIX,
    decoded_value,
    encode_words,
    normalise_value,
)

_DOCUMENT_BYTES_MAX: Final = 8 * MIB  # 1,000 escaped keys or 10,000 parts fit
# A smaller object is sent with Content-MD5, like a document.
_BUFFERED_OBJECT_BYTES_MAX: Final = 64 * KIB
_REQUEST_HEADERS: Final = re.compile(
    r"cache-control|content-(disposition|encoding|language|md5|type)|expires|range"
    r"|if-(match|none-match|modified-since|unmodified-since|range)"
    r"|x-amz-(meta-.+|copy-source.*|checksum-.+|object-lock-.+|grant-.+|acl|tagging"
    r"|(metadata|tagging)-directive|storage-class|bypass-governance-retention|object-ownership"
    r"|bucket-object-lock-enabled|rename-source|client-token"
    r"|server-side-encryption(-bucket-key-enabled)?)"
    r"|amz-sdk-invocation-id|x-amz-website-redirect-location|x-sos-(if-deleted|change)"
)
_RESPONSE_HEADERS: Final = re.compile(
    r"content-(length|range|type)|accept-ranges|etag|last-modified|retry-after|x-amz-.+"
    r"|x-sos-change"
)
# These would instruct the browser, so the page receives them under another name.
_STORED_HEADERS: Final = re.compile(
    r"cache-control|content-(disposition|encoding|language)|expires"
)
_STORED_PREFIX: Final = "x-sos-stored-"

_SNIFFED_BYTES: Final = 16
_SIGNATURES: Final = {
    "image/png": rb"\x89PNG\r\n\x1a\n",
    "image/jpeg": rb"\xff\xd8\xff",
    "image/gif": rb"GIF8[79]a",
    "image/webp": rb"RIFF....WEBP",
    "image/avif": rb"....ftypavi[fs]",
    "image/bmp": rb"BM....\0\0\0\0",
    "image/x-icon": rb"\0\0\x01\0",
    "application/pdf": rb"%PDF-",
}
_SVG: Final = "image/svg+xml"
# Browsers do not start their PDF viewer in a sandboxed document. The viewer has its own origin.
_PDF_HEADERS: Final = {
    POLICY_HEADER: "default-src 'none'; object-src 'self'; style-src 'unsafe-inline'; "
    "frame-ancestors 'self'",
    "X-Frame-Options": "SAMEORIGIN",
}


class S3Proxy:
    """Serves the routes ``s3`` and ``preview``."""

    def __init__(self, s3: S3Client, logins: Logins, uploads: UploadTracker) -> None:
        self._s3 = s3
        self._logins = logins
        self._uploads = uploads

    async def forward(self, call: Call) -> web.StreamResponse:
        """Send one S3 request with the session's key, and return S3's response."""
        request = await _parse_request(call.raw)
        if request.key and request.method in ("PUT", "POST", "DELETE"):
            with self._uploads.activity(call):
                return await self._write_object(call, request)
        async with self._s3.open(call.caller, request) as upstream:
            await self._check_key_after(call, upstream.status)
            headers = _response_headers(upstream, request.key)
            return await _relay(call.raw, upstream, headers)

    async def preview(self, call: Call) -> web.StreamResponse:
        """Return an image or a PDF for display. The first bytes decide the type."""
        parameters = call.raw.query
        bucket = parameters.get("bucket", "")
        key = parameters.get("key", "")
        if not bucket or not key:
            raise ConsoleError(400, "A preview needs the parameters bucket and key.")
        version_id = parameters.get("version_id")
        query = [("versionId", version_id)] if version_id else []
        request = S3Request(bucket=bucket, key=key, query=query)
        async with self._s3.open(call.caller, request) as upstream:
            if upstream.status != 200:
                await self._check_key_after(call, upstream.status)
                S3Reply(status=upstream.status, body=await upstream.read()).checked()
            size_bytes = upstream.content_length or 0
            start = await upstream.content.readexactly(min(_SNIFFED_BYTES, size_bytes))
            headers = _preview_headers(start, key, upstream.content_type)
            headers["Content-Length"] = str(size_bytes)
            return await _relay(call.raw, upstream, headers, start)

    async def _write_object(self, call: Call, request: S3Request) -> web.StreamResponse:
        """Forward a write, and note whether it starts or ends a multipart upload."""
        query = dict(request.query)
        starts_upload = request.method == "POST" and "uploads" in query
        if starts_upload:
            self._uploads.check_upload_limit(call.session)
        async with self._s3.open(call.caller, request) as upstream:
            reply = S3Reply(status=upstream.status, body=await upstream.read())
        if starts_upload and (upload_id := reply.text("UploadId")):
            self._uploads.add(call.session, Upload(request.bucket, request.key, upload_id))
        elif request.method != "PUT" and (reply.status == 204 or reply.text("ETag")):
            upload = Upload(request.bucket, request.key, query.get("uploadId", ""))
            self._uploads.remove(call.session, upload)
        await self._check_key_after(call, reply.status)
        return respond(reply.body, reply.status, headers=_response_headers(upstream, ""))

    async def _check_key_after(self, call: Call, status: int) -> None:
        """Tell a key that has become invalid from a denied request. HEAD has no error code."""
        if 400 <= status < 500 and status != 404:
            await self._logins.check_key(call)


async def _parse_request(raw: web.BaseRequest) -> S3Request:
    """Return the S3 request that the browser's request describes. Raises: ConsoleError."""
    bucket = raw.query.get("bucket", "")
    key = raw.query.get("key", "")
    if key and not bucket:
        raise ConsoleError(400, "The parameter key needs the parameter bucket.")
    # An empty key must not turn a request for an object into one for its bucket.
    if not key and "key" in raw.query and raw.method not in ("GET", "HEAD"):
        raise ConsoleError(400, "The parameter key is empty.")
    try:
        query = parse_qsl(raw.query.get("query", ""), keep_blank_values=True, errors="strict")
    except ValueError as error:
        raise ConsoleError(400, "The parameter query is not a query string in UTF-8.") from error
    headers = {
        name.lower(): value
        for name, value in raw.headers.items()
        if _REQUEST_HEADERS.fullmatch(name.lower())
    }
    # Browsers add a Cache-Control of their own, which must not be stored with the object.
    if (cache_control := raw.headers.get(_STORED_PREFIX + "cache-control")) is not None:
        headers.pop("cache-control", None)
        if cache_control:
            headers["cache-control"] = cache_control
    if not all(value.isascii() and value.isprintable() for value in headers.values()):
        raise ConsoleError(400, "A header value is not printable ASCII. Encode it (RFC 2047).")
    # Only the browser needs this encoding. MinIO mode would store it as part of the value.
    for name, value in headers.items():
        if name.startswith(META_PREFIX) and value.startswith(OWN_WORD_PREFIX):
            headers[name] = decoded_value(normalise_value(value))
    request = S3Request(method=raw.method, bucket=bucket, key=key, query=query, headers=headers)
    size_bytes = body_length(raw)
    if key and raw.method == "PUT" and size_bytes > _BUFFERED_OBJECT_BYTES_MAX:
        headers |= {"content-length": str(size_bytes)}
        return replace(request, headers=headers, body=stream_body(raw))
    return replace(request, body=await read_body(raw, _DOCUMENT_BYTES_MAX))


def _response_headers(upstream: aiohttp.ClientResponse, key: str) -> dict[str, str]:
    """Return S3's headers for the browser. Values that are not ASCII become RFC 2047 words."""
    headers = {"Content-Disposition": disposition("attachment", key)}
    for raw_name, value in upstream.headers.items():
        name = raw_name.lower()
        text = value if value.isascii() else encode_words(value)
        if _RESPONSE_HEADERS.fullmatch(name):
            headers[name] = text
        elif _STORED_HEADERS.fullmatch(name):
            headers[_STORED_PREFIX + name] = text
    return headers


def _preview_headers(start: bytes, key: str, stored_type: str) -> dict[str, str]:
    """Return the headers for previewing an object whose first bytes are ``start``.

    Raises: ConsoleError, if the object is neither an image nor a PDF.
    """
    for content_type, signature in _SIGNATURES.items():
        if re.match(signature, start, re.DOTALL):
            headers = {"Content-Type": content_type}
            headers["Content-Disposition"] = disposition("inline", key)
            return headers | (_PDF_HEADERS if content_type == "application/pdf" else {})
    if stored_type == _SVG or key.lower().endswith(".svg"):
        # An <img> ignores the disposition and runs no script. Anything else downloads the file.
        return {"Content-Type": _SVG, "Content-Disposition": disposition("attachment", key)}
    raise ConsoleError(415, "The object is neither an image nor a PDF. Download it instead.")


def disposition(kind: str, key: str) -> str:
    """Name the file after the key's last segment (RFC 6266)."""
    name = key.rstrip("/").rpartition("/")[2]
    return f"{kind}; filename*=UTF-8''{quote(name, safe='')}" if name else kind


async def _relay(
    raw: web.BaseRequest,
    upstream: aiohttp.ClientResponse,
    headers: Mapping[str, str],
    start: bytes = b"",
) -> web.StreamResponse:
    """Stream ``start`` and the rest of ``upstream`` to the browser."""
    response = web.StreamResponse(status=upstream.status, headers={**SECURITY_HEADERS, **headers})
    try:
        await response.prepare(raw)
        piece = start or await upstream.content.readany()
        while piece:
            async with asyncio.timeout(SILENCE_S_MAX):
                await response.write(piece)
            piece = await upstream.content.readany()
    except aiohttp.ClientError, ConnectionError, TimeoutError:
        # The status was sent, so only a broken connection can show that the body is incomplete.
        if raw.transport is not None:
            raw.transport.abort()
    return response
