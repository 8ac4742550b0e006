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

import re
from collections.abc import Container
from typing import Final

from sos.s3.http.head import RequestHead
from sos.s3.routing.declaration import Resource
from sos.s3.routing.operations import SnapshotOperation
from sos.s3.routing.registry import DECLARATIONS

_SIGNATURE_V2: Final = frozenset(
    {"awsaccesskeyid", "expires", "signature", "content-md5", "content-type"}
)
# The parameters of implemented operations. Clients send some of them with an empty value.
# Those of snapshots and of S3 Control count only on their own routes: ``DELETE /BUCKET?name=N``
# must be refused.
_SHARED: Final = [
    declaration
    for declaration in DECLARATIONS
    if not issubclass(declaration.operation, SnapshotOperation)
    and declaration.resource is not Resource.CONTROL
]
_PARAMETERS: Final = frozenset(name for declaration in _SHARED for name in declaration.parameters)
_DELETE_PARAMETERS: Final = {
    resource: {
        name
        for declaration in _SHARED
        if declaration.method == "DELETE" and declaration.resource is resource
        for name in declaration.parameters
    }
    for resource in Resource
}
# If a misspelling of one of these were ignored, a write would hit the whole object.
_NARROW_A_WRITE: Final = frozenset({"partnumber", "uploadid", "versionid"})
# ListDirectoryBuckets and some of MinIO's extensions use selectors that have a value.
_VALUED_ON_BUCKETS: Final = frozenset({"max-directory-buckets", "events", "replication-metrics"})
_VALUED_ON_OBJECTS: Final = frozenset({"lambdaArn"})
# Cache busters without a value are numbers, hashes or random tokens: they have more digits.
_WORD: Final = re.compile(r"(?=.{3,64}$)(?![0-9a-f]+$)[a-z][a-z-]*[0-9]?[a-z-]*", re.IGNORECASE)


def unknown_selector(
    head: RequestHead, selector: str, *, has_key: bool, own: Container[str] = ()
) -> str:
    """Return a parameter that may select an operation which SOS lacks, or an empty string.

    ``selector`` is the known selector of the request, or empty. ``own`` holds the parameters of
    the operation that the request was routed to.
    """
    is_read = head.method in ("GET", "HEAD")
    is_api_call = "authorization" in head.headers or "amz-sdk-invocation-id" in head.headers
    is_link = is_read and not is_api_call and not selector
    is_strict = is_api_call and head.method == "DELETE"
    known: Container[str] = _PARAMETERS
    if is_strict:
        known = _DELETE_PARAMETERS[Resource.OBJECT if has_key else Resource.BUCKET]
    valued = _VALUED_ON_OBJECTS if has_key else _VALUED_ON_BUCKETS
    for name, value in head.params.items():
        if name == "list-type" and value.isdigit() and value not in ("1", "2"):
            return name
        if name in own:
            continue
        if name in valued:
            return name
        lower = name.lower()
        if name in known or name == selector or lower.startswith("x-") or lower in _SIGNATURE_V2:
            continue
        if is_strict or (not is_read and lower in _NARROW_A_WRITE):
            return name
        if not value and not is_link and _WORD.fullmatch(name):
            return name
    return ""
