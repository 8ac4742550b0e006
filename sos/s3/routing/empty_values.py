"""Removes the empty headers and query values that clients send for "not set". Pure.

Only the names listed here are removed. An empty condition, digest, expected owner, copy source
or upload id, and an empty version id of a write, stay in the request and are refused: without
them the request would do more than its sender asked for.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from sos.s3.http.head import RequestHead

_OPTIONAL_HEADERS: Final = frozenset(
    {
        *("range", "x-amz-acl", "x-amz-bucket-namespace", "x-amz-bucket-object-lock-enabled"),
        *("x-amz-bypass-governance-retention", "x-amz-checksum-algorithm", "x-amz-checksum-type"),
        *("x-amz-copy-source-range", "x-amz-metadata-directive", "x-amz-mfa"),
        *("x-amz-object-ownership", "x-amz-storage-class", "x-amz-tagging"),
        *("x-amz-tagging-directive", "x-amz-transition-default-minimum-object-size"),
        "x-amz-website-redirect-location",
    }
)
_OPTIONAL_HEADER_PREFIXES: Final = (
    "x-amz-copy-source-server-side-encryption",
    "x-amz-grant-",
    "x-amz-object-lock-",
    "x-amz-server-side-encryption",
)
# An empty continuation token is not here, because the listing echoes it.
_OPTIONAL_IN_READS: Final = frozenset(
    {
        *("bucket-region", "encoding-type", "max-buckets", "max-keys", "max-parts", "max-uploads"),
        *("part-number-marker", "partNumber", "version-id-marker", "versionId"),
        *("response-cache-control", "response-content-disposition", "response-content-encoding"),
        *("response-content-language", "response-content-type", "response-expires"),
    }
)


def without_empty_values(head: RequestHead) -> RequestHead:
    """Return ``head`` without its empty optional values.

    Call this after the signature is verified and before the request is parsed or authorized. A
    bucket policy that requires a header must not be satisfied by an empty one.
    """
    if not all(head.headers.values()):
        headers = {
            name: value
            for name, value in head.headers.items()
            if value or not _is_optional_header(name)
        }
        head = head._replace(headers=headers)
    if not head.query:
        return head
    query = [pair for pair in head.query if pair[1].strip() or not _is_optional(head, *pair)]
    if len(query) == len(head.query):
        return head
    params: dict[str, str] = {}
    for name, value in query:
        params.setdefault(name, value)
    return head._replace(query=tuple(query), params=params)


def _is_optional_header(name: str) -> bool:
    return name in _OPTIONAL_HEADERS or name.startswith(_OPTIONAL_HEADER_PREFIXES)


def _is_optional(head: RequestHead, name: str, value: str) -> bool:
    """Whether a blank parameter means "not set". A presigned URL has headers in its query."""
    if name in _OPTIONAL_IN_READS:
        return not value and head.method in ("GET", "HEAD")
    return _is_optional_header(name.lower())
