"""The parameters, positions and continuation tokens of listings. Pure.

A page is the first ``max_keys`` entries that are greater than a position, in byte order. The
catalog does the scan.

Common prefixes count as entries, so they never repeat on the next page. The position comes from the
continuation token if there is one, and otherwise from ``start-after`` or ``marker``.

A token holds the last entry and a MAC under a cluster-wide secret. It works on every node and never
expires. Each page is one snapshot of the catalog, but a listing as a whole is not.

A truncated page may be short after very many delete markers, but it always has an entry.
"""

import binascii
import hmac
import re
from base64 import urlsafe_b64decode, urlsafe_b64encode
from collections.abc import Mapping
from typing import Final

from msgspec import Struct

from sos.base.limits import LIST_KEYS_MAX
from sos.catalog.schema.model import BucketRecord, UploadId
from sos.s3.errors import InvalidArgument

BUCKETS_MAX: Final = 10_000
INT32_MAX: Final = 2**31 - 1

_TOKEN_VERSION: Final = b"\x01"
_INSIDE_VERSION: Final = b"\x02"
_MAC_BYTES: Final = 16
# The token for a 1,024-byte key has fewer than 1,400 characters.
_TOKEN: Final = re.compile(r"[\w-]{1,2048}", re.ASCII)
_INTEGER: Final = re.compile(r"-?\d{1,20}", re.ASCII)
_UPLOAD_ID: Final = re.compile(r"[0-9a-f]{32}")
_KEYS_DOMAIN: Final = b"sos list keys\x00"
_BUCKETS_DOMAIN: Final = b"sos list buckets\x00"


class ListParameters(Struct, frozen=True, kw_only=True):
    """The parameters that all listings of keys share.

    ``delimiter`` is empty if there is none. ``max_keys`` is at most 1,000.
    """

    prefix: str
    delimiter: str
    max_keys: int
    encodes_url: bool


def parse_list_parameters(
    params: Mapping[str, str], *, size_name: str = "max-keys"
) -> ListParameters:
    """Parse ``prefix``, ``delimiter``, ``encoding-type`` and the page size.

    Raises: InvalidArgument.
    """
    encoding = params.get("encoding-type")
    if encoding is not None and encoding != "url":
        raise InvalidArgument(
            "encoding-type", encoding, message="Invalid Encoding Method specified in Request"
        )
    size = params.get(size_name)
    return ListParameters(
        prefix=params.get("prefix", ""),
        delimiter=params.get("delimiter", ""),
        max_keys=LIST_KEYS_MAX if size is None else _parse_page_size(size_name, size),
        encodes_url=encoding is not None,
    )


def _parse_page_size(name: str, text: str) -> int:
    number = int(text) if _INTEGER.fullmatch(text) else INT32_MAX + 1
    if not -INT32_MAX - 1 <= number <= INT32_MAX:
        raise InvalidArgument(
            name, text, message=f"Provided {name} not an integer or within integer range"
        )
    if number < 0:
        argument = name.replace("-k", "K").replace("-u", "U").replace("-p", "P")
        raise InvalidArgument(
            name,
            text,
            message=f"Argument {argument} must be an integer between 0 and 2147483647",
        )
    return min(number, LIST_KEYS_MAX)


def parse_upload_marker(params: Mapping[str, str]) -> tuple[str, UploadId | None]:
    """Return ``key-marker`` and ``upload-id-marker``. Raises: InvalidArgument.

    The upload marker is ignored without a key marker.
    """
    key_marker = params.get("key-marker", "")
    upload_marker = params.get("upload-id-marker", "")
    if not key_marker or not upload_marker:
        return key_marker, None
    if not _UPLOAD_ID.fullmatch(upload_marker):
        raise InvalidArgument("upload-id-marker", upload_marker, message="Invalid uploadId marker")
    return key_marker, UploadId(bytes.fromhex(upload_marker))


def parse_version_marker(params: Mapping[str, str]) -> tuple[str, str]:
    """Return ``key-marker`` and ``version-id-marker`` as sent. Raises: InvalidArgument."""
    key_marker = params.get("key-marker", "")
    version_marker = params.get("version-id-marker")
    if version_marker is None:
        return key_marker, ""
    if not key_marker:
        raise InvalidArgument(
            "version-id-marker",
            version_marker,
            message="A version-id marker cannot be specified without a key marker.",
        )
    if not version_marker:
        raise InvalidArgument(
            "version-id-marker", "", message="A version-id marker cannot be empty."
        )
    return key_marker, version_marker


# --- tokens ---------------------------------------------------------------------------------------
class ListPosition(Struct, frozen=True):
    """The position after which a page starts.

    ``is_inside`` comes from a token of 0.9.0, whose pages could end within a common prefix.
    """

    after: str
    is_inside: bool = False


def seal_token(secret: bytes, last: str) -> str:
    """Return a token for the entries after ``last``. It works on every node and never expires."""
    return _seal(secret, _KEYS_DOMAIN, last)


def open_token(secret: bytes, token: str) -> ListPosition:
    """Verify a continuation token and return its position. Raises: InvalidArgument."""
    body = _open(secret, _KEYS_DOMAIN, token)
    return ListPosition(body[1:].decode(), is_inside=body.startswith(_INSIDE_VERSION))


def list_position(secret: bytes, *, token: str | None, start_after: str | None) -> ListPosition:
    """Return where a ListObjectsV2 page starts. Raises: InvalidArgument.

    The token takes precedence over ``start-after``.
    """
    if not token:
        return ListPosition(start_after or "")
    return open_token(secret, token)


def _seal(secret: bytes, domain: bytes, last: str) -> str:
    body = _TOKEN_VERSION + last.encode()
    return urlsafe_b64encode(_mac(secret, domain, body) + body, padded=False).decode()


def _open(secret: bytes, domain: bytes, token: str) -> bytes:
    """Verify a token, and return its version byte and position. Raises: InvalidArgument."""
    raw = _decode_token(token)
    mac = raw[:_MAC_BYTES]
    body = raw[_MAC_BYTES:]
    if not body.startswith((_TOKEN_VERSION, _INSIDE_VERSION)) or not hmac.compare_digest(
        mac, _mac(secret, domain, body)
    ):
        raise _incorrect_token(token)
    return body


def _decode_token(token: str) -> bytes:
    # The base64 decoder skips invalid characters, and Python 3.15 logs a warning for some.
    if _TOKEN.fullmatch(token) is None:
        raise _incorrect_token(token)
    try:
        return urlsafe_b64decode(token)
    except (binascii.Error, ValueError) as error:
        raise _incorrect_token(token) from error


def _mac(secret: bytes, domain: bytes, body: bytes) -> bytes:
    return hmac.digest(secret, domain + body, "sha256")[:_MAC_BYTES]


def _incorrect_token(token: str) -> InvalidArgument:
    return InvalidArgument(
        "continuation-token", token, message="The continuation token provided is incorrect"
    )


# --- buckets --------------------------------------------------------------------------------------
class BucketPage(Struct, frozen=True, kw_only=True):
    """One page of a ListBuckets. ``next_token`` is None on the last page."""

    buckets: tuple[BucketRecord, ...]
    next_token: str | None


def parse_max_buckets(params: Mapping[str, str]) -> int:
    """Return ``max-buckets``: 1 to 10,000, and 10,000 by default. Raises: InvalidArgument."""
    text = params.get("max-buckets")
    if text is None:
        return BUCKETS_MAX
    number = int(text) if _INTEGER.fullmatch(text) else 0
    if not 1 <= number <= BUCKETS_MAX:
        raise InvalidArgument(
            "max-buckets",
            text,
            message="Argument max-buckets must be an integer between 1 and 10000",
        )
    return number


def page_buckets(
    buckets: list[BucketRecord], *, secret: bytes, prefix: str, token: str, max_buckets: int
) -> BucketPage:
    """Return the page of ``buckets`` after ``token``, or the first page if the token is empty.

    ``buckets`` must be sorted by name. Raises: InvalidArgument.
    """
    after = _open(secret, _BUCKETS_DOMAIN, token)[1:].decode() if token else ""
    left = [bucket for bucket in buckets if bucket.name.startswith(prefix) and bucket.name > after]
    page = tuple(left[:max_buckets])
    more = len(left) > len(page)
    next_token = _seal(secret, _BUCKETS_DOMAIN, page[-1].name) if more else None
    return BucketPage(buckets=page, next_token=next_token)
