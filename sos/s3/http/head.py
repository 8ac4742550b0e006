"""Decodes a request head for S3: the raw path, the decoded query and the headers. Pure.

This module works on the raw request target and header bytes. A decoded path would lose ``%2F``, and
signatures cover the bytes as they were sent.
"""

import re
from copy import replace
from typing import Final
from urllib.parse import unquote_to_bytes

from msgspec import Struct

from sos.base.limits import HEADER_BYTES_MAX
from sos.s3.errors import InvalidArgument, InvalidURI, RequestHeaderSectionTooLarge
from sos.s3.http.parser import WireHead, raw_headers, trim_value

_BAD_PERCENT: Final = re.compile(r"%(?![0-9A-Fa-f]{2})")
_ABSOLUTE_FORM: Final = (
    re.compile(  # a host and a port; user information is an error (RFC 9110, 4.2.4)
        r"(https?)://([\w.~:\[\]%-]+)(?=[/?]|\Z)", re.IGNORECASE | re.ASCII
    )
)
_CONTROL: Final = re.compile(r"[\x00-\x08\x0a-\x1f\x7f]")
_TOKEN: Final = re.compile(r"[!#$%&'*+.^_`|~0-9A-Za-z-]+", re.ASCII)  # RFC 9110, 5.6.2
_LINE_OVERHEAD_BYTES: Final = 4  # ": " and CRLF
# Common headers that request no S3 feature. Loops over the headers skip them with one lookup.
PLAIN_NAMES: Final = frozenset(
    {
        *("accept", "accept-encoding", "amz-sdk-invocation-id", "amz-sdk-request"),
        *("authorization", "connection", "content-length", "content-type", "date", "expect"),
        *("host", "user-agent", "x-amz-content-sha256", "x-amz-date", "x-amz-user-agent"),
        "x-amz-security-token",
    }
)
_SIGNATURE_PARAMETERS: Final = frozenset(
    {
        "x-amz-algorithm",
        "x-amz-credential",
        "x-amz-date",
        "x-amz-expires",
        "x-amz-signedheaders",
        "x-amz-signature",
        "x-amz-security-token",
        "x-amz-content-sha256",
    }
)
_SIGV2_CONTENT_HEADERS: Final = ("content-md5", "content-type")
_SDK_ALGORITHM: Final = "x-amz-sdk-checksum-algorithm"
_CRCS_OF_NOTHING: Final = {"crc32": "AAAAAA==", "crc32c": "AAAAAA==", "crc64nvme": "AAAAAAAAAAA="}


class RequestHead(Struct, frozen=True):
    """The request line and the headers.

    ``path`` and ``raw_query`` are as sent, with surrogates for bytes that are not UTF-8. ``query``
    holds every percent-decoded pair, and ``params`` holds the first value of each name. ``headers``
    has lower-case names and trimmed values, and repeated headers are joined with commas.
    """

    method: str
    path: str
    raw_query: str
    query: tuple[tuple[str, str], ...]
    params: dict[str, str]
    headers: dict[str, str]
    header_lines: list[str]  # as in ``WireHead``


def parse_head(wire: WireHead) -> RequestHead:
    """Decode a head from the HTTP parser. Raises: RequestHeaderSectionTooLarge, InvalidURI."""
    # The total size settles nearly every case.
    if wire.head_bytes + _LINE_OVERHEAD_BYTES * len(wire.header_lines) > HEADER_BYTES_MAX:
        _check_size(wire)
    target = wire.target.decode("utf-8", "surrogateescape")
    if target[0] != "/":
        target, wire = _origin_form(target, wire)
    path, _, raw_query = target.partition("?")
    query = parse_query(raw_query) if raw_query else ()
    params: dict[str, str] = {}
    for name, value in query:
        params.setdefault(name, value)
    return RequestHead(wire.method, path, raw_query, query, params, wire.headers, wire.header_lines)


def _check_size(wire: WireHead) -> None:
    pairs = raw_headers(wire.header_lines)
    if sum([len(n) + len(v) + _LINE_OVERHEAD_BYTES for n, v in pairs]) > HEADER_BYTES_MAX:
        raise RequestHeaderSectionTooLarge(str(HEADER_BYTES_MAX))


def _origin_form(target: str, wire: WireHead) -> tuple[str, WireHead]:
    """Split an absolute-form target. Its authority replaces ``Host`` (RFC 9112, 3.2.2)."""
    if target == "*" and wire.method == "OPTIONS":
        return "/", wire
    found = _ABSOLUTE_FORM.match(target)
    if found is None:
        raise InvalidURI(printable(target))
    scheme, authority = found.groups()
    default_port = ":443" if scheme.lower() == "https" else ":80"
    host = wire.headers.get("host", "")
    # If both name the same host, keep the spelling in the header, which the client has signed.
    if authority.lower().removesuffix(default_port) != host.lower().removesuffix(default_port):
        others = [line for line in wire.header_lines if not line.lower().startswith("host:")]
        wire = replace(
            wire,
            headers=wire.headers | {"host": authority},
            header_lines=[f"host:{authority}", *others],
        )
    rest = target[found.end() :]
    return rest if rest.startswith("/") else f"/{rest}", wire


def parse_query(raw: str) -> tuple[tuple[str, str], ...]:
    """Return all pairs in order. Split at ``&`` and then at the first ``=``. ``+`` is a space."""
    pairs = []
    for piece in raw.split("&"):
        if piece:
            name, _, value = piece.partition("=")
            pairs.append((_decode_parameter(name), _decode_parameter(value)))
    return tuple(pairs)


def _decode_parameter(text: str) -> str:
    return percent_decode(text.replace("+", " ") if "+" in text else text)


def percent_decode(text: str) -> str:
    """Decode ``%xx`` once, as UTF-8, and leave ``+`` unchanged. Raises: InvalidURI."""
    if text.isascii():
        if "%" not in text:
            return text
        if _BAD_PERCENT.search(text):
            raise InvalidURI(printable(text))
        try:
            return unquote_to_bytes(text).decode()
        except UnicodeDecodeError as error:
            raise InvalidURI(printable(text)) from error
    try:
        raw = text.encode("utf-8", "surrogateescape")
        if _BAD_PERCENT.search(text):
            raise InvalidURI(printable(text))
        return unquote_to_bytes(raw).decode()
    except UnicodeError as error:
        raise InvalidURI(printable(text)) from error


def printable(text: str) -> str:
    """Replace the undecodable bytes in ``text``, so that an error document can quote it."""
    if text.isascii():
        return text
    return text.encode("utf-8", "surrogateescape").decode("utf-8", "replace")


def with_query_headers(head: RequestHead) -> RequestHead:
    """Return the head of a presigned request with its ``x-amz-*`` parameters added as headers.

    A real header takes precedence over a parameter. Raises: InvalidArgument for a parameter that is
    not a valid header.
    """
    added = {
        name: value
        for name, value in query_headers(head).items()
        if name not in _SIGNATURE_PARAMETERS
    }
    # The AWS SDK for JavaScript computes a CRC when it presigns an upload, before there is a body.
    # A checksum that the application supplies comes without the SDK's algorithm parameter.
    algorithm = added.get(_SDK_ALGORITHM, "").lower()
    checksum = f"x-amz-checksum-{algorithm}"
    if algorithm in _CRCS_OF_NOTHING and added.get(checksum) == _CRCS_OF_NOTHING[algorithm]:
        del added[_SDK_ALGORITHM], added[checksum]
    return replace(head, headers=added | head.headers) if added else head


def has_sigv2_query(head: RequestHead) -> bool:
    """Whether the query carries a Version 2 signature."""
    return "Signature" in head.params and "AWSAccessKeyId" in head.params


def query_headers(head: RequestHead) -> dict[str, str]:
    """The parameters of a presigned URL that stand for headers. Raises: InvalidArgument.

    These are ``x-amz-*`` and, with Signature Version 2, ``Content-MD5`` and ``Content-Type``.
    """
    content_headers = _SIGV2_CONTENT_HEADERS if has_sigv2_query(head) else ()
    found: dict[str, str] = {}
    for name, value in head.query:
        lower = name.lower()
        if lower.startswith("x-amz-") or (value.strip() and lower in content_headers):
            check_header(name, value)
            found.setdefault(lower, trim_value(lower, value))
    return found


def check_header(name: str, value: str) -> None:
    """Check that a parameter or form field is a valid header. Raises: InvalidArgument."""
    if not _TOKEN.fullmatch(name):
        raise InvalidArgument(name, message="This is not a valid header name.")
    check_header_value(name, value)


def check_header_value(name: str, value: str) -> None:
    """Reject a value that would corrupt a response header. Raises: InvalidArgument."""
    if _CONTROL.search(value):
        raise InvalidArgument(name, message="Header values cannot hold control characters.")
