"""Decides which unknown query parameters are ignored and which may select an operation. Pure.

S3 selects an operation with a parameter that has no value, such as ``?tagging``. If SOS ignored
a selector that it does not know, the request would run as a plain PUT, DELETE or GET. Programs
also add parameters that mean nothing to S3, such as ``?v=3`` or ``?utm_source=mail``. The rules:

- Names that start with ``x-`` are ignored. S3 reserves them for callers and for headers.
- A word without a value is a selector, except in a link that a browser follows.
- A write refuses a name that differs from a known one only in case, such as ``uploadid``.
- A DELETE with an Authorization header refuses every parameter that it does not use.
- Every other parameter is ignored.
"""

from __future__ import annotations

import re
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from sos.s3.http.head import RequestHead

_SIGNATURE_V2: Final = frozenset(
    {"awsaccesskeyid", "expires", "signature", "content-md5", "content-type"}
)
_OF_OBJECT_DELETES: Final = frozenset({"versionId"})
_OF_BUCKET_DELETES: Final = frozenset({"id"})
# The parameters of implemented operations. Clients send some of them with an empty value.
_ARGUMENTS: Final = frozenset(
    {
        *("bucket-region", "continuation-token", "delimiter", "encoding-type", "fetch-owner"),
        *("id", "key-marker", "list-type", "marker", "max-buckets", "max-keys", "max-parts"),
        *("max-uploads", "part-number-marker", "partNumber", "prefix", "start-after"),
        *("upload-id-marker", "version-id-marker", "versionId"),
        *("response-cache-control", "response-content-disposition", "response-content-encoding"),
        *("response-content-language", "response-content-type", "response-expires"),
    }
)
_NARROW_A_WRITE: Final = frozenset({"partnumber", "uploadid", "versionid"})
# Selectors that have a value: of ListDirectoryBuckets, and of MinIO's extensions.
_VALUED_ON_BUCKETS: Final = frozenset({"max-directory-buckets", "events", "replication-metrics"})
_VALUED_ON_OBJECTS: Final = frozenset({"lambdaArn"})
# Cache busters without a value are numbers, hashes or random tokens: they have more digits.
_WORD: Final = re.compile(r"(?=.{3,64}$)(?![0-9a-f]+$)[a-z][a-z-]*[0-9]?[a-z-]*", re.IGNORECASE)


def unknown_selector(head: RequestHead, selector: str, *, has_key: bool) -> str:
    """Return a parameter that may select an operation which SOS lacks, or an empty string.

    ``selector`` is the known selector of the request, or empty.
    """
    is_read = head.method in ("GET", "HEAD")
    is_api_call = "authorization" in head.headers or "amz-sdk-invocation-id" in head.headers
    is_link = is_read and not is_api_call and not selector
    is_strict = is_api_call and head.method == "DELETE"
    known = _ARGUMENTS
    if is_strict:
        known = _OF_OBJECT_DELETES if has_key else _OF_BUCKET_DELETES
    valued = _VALUED_ON_OBJECTS if has_key else _VALUED_ON_BUCKETS
    for name, value in head.params.items():
        if name == "list-type" and value.isdigit() and value not in ("1", "2"):
            return name
        lower = name.lower()
        if name in known or name == selector or lower.startswith("x-") or lower in _SIGNATURE_V2:
            continue
        if is_strict or name in valued or (not is_read and lower in _NARROW_A_WRITE):
            return name
        if not value and not is_link and _WORD.fullmatch(name):
            return name
    return ""
