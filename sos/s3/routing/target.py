"""Routes a request by its host, path, method and query, before it is authenticated. Pure.

- The path is percent-decoded once and never normalized. ``/b//x`` is the key ``/x``, and ``+`` is a
  plus. A bucket can drop that slash later (``sos.s3.leading_slash``).
- The host names a bucket only below a configured domain.
- A *selector* is a query parameter that picks the operation, such as ``?acl``. Two selectors are a
  400.
- A bucket's selector on an object's path addresses the bucket: ``/b/k?location`` is
  GetBucketLocation.
- A URL-encoded form posted to ``/``, or ``/?Action=...&Version=...``, goes to STS or IAM
  (``other_apis.py``).
- ``/v20180820/...`` with the header ``x-amz-account-id`` is a request for S3 Control.
- In a presigned URL, ``x-amz-*`` parameters act as headers.
"""

from copy import replace
from typing import Any, Final

from msgspec import Struct

from sos.base.limits import KEY_BYTES_MAX
from sos.s3.errors import (
    BadRequest,
    InvalidArgument,
    KeyTooLongError,
    MethodNotAllowed,
    PreconditionFailed,
)
from sos.s3.http.head import RequestHead
from sos.s3.routing.addressing import is_for_control, split_path, tagged_bucket
from sos.s3.routing.declaration import Declaration, Resource
from sos.s3.routing.operations import SnapshotOperation
from sos.s3.routing.registry import DECLARATIONS, ROUTES
from sos.s3.routing.unknown_parameters import unknown_selector
from sos.s3.settings import S3Settings

# The labels of the two kinds of request that are not operations.
PREFLIGHT: Final = "Preflight"  # a CORS preflight, which is answered without authentication
UNSUPPORTED: Final = "Unsupported"  # answered with 501 after authentication


class Target(Struct, frozen=True):
    """The result of routing.

    ``bucket`` and ``key`` are decoded. They and ``selector`` are empty if the request has none.
    """

    label: str  # ``operation`` in metrics and logs
    declaration: Declaration[Any] | None  # None for PREFLIGHT and UNSUPPORTED
    resource: Resource
    bucket: str
    key: str
    selector: str

    @property
    def is_preflight(self) -> bool:
        return self.label == PREFLIGHT

    @property
    def is_form_upload(self) -> bool:
        return self.label == "PostObject"

    @property
    def discovers_region(self) -> bool:
        """Whether clients sign this operation before they know the region."""
        return self.declaration is not None and self.declaration.discovers_region


# Selectors of the AWS API that SOS does not implement. Every method gets a 501.
REFUSED_ON_BUCKETS: Final = frozenset(
    {
        *("session", "metadataTable", "metadataConfiguration"),
        *("metadataInventoryTable", "metadataJournalTable", "metadataAnnotationTable"),
    }
)

REFUSED_ON_OBJECTS: Final = frozenset(
    {
        *("encryption", "restore"),
        *("part", "select", "torrent"),
    }
)

SELECTORS: Final = (
    REFUSED_ON_BUCKETS
    | REFUSED_ON_OBJECTS
    | {declaration.selector for declaration in DECLARATIONS if declaration.selector}
)

_OBJECT: Final = Resource.OBJECT  # looking up an enum member is slow
_OBJECT_ROUTES: Final = ROUTES[_OBJECT]
# Any other selector on an object's path addresses the bucket, as it does on AWS. ``uploads``
# addresses the object only with POST. The set includes "", which stands for no selector.
_OBJECT_SELECTORS: Final = (REFUSED_ON_OBJECTS | {name for _, name in _OBJECT_ROUTES}) - {"uploads"}
# These get a 501 on an object's path, so that a rollback of /BUCKET/folder/ cannot hit the bucket.
_SNAPSHOT_SELECTORS: Final = {
    declaration.selector
    for declaration in DECLARATIONS
    if issubclass(declaration.operation, SnapshotOperation)
}

_SELECTOR_METHODS: Final = ("GET", "PUT", "POST", "DELETE")
# An undeclared method on a selector gets a 501, except for these, which get a 405.
_NOT_ALLOWED: Final = {
    **dict.fromkeys(("delete", "location", "policyStatus"), _SELECTOR_METHODS),
    **dict.fromkeys(("acl", "object-lock", "retention", "legal-hold"), _SELECTOR_METHODS),
    "versions": ("DELETE",),
}
_ALLOW: Final = {
    Resource.SERVICE: "GET",
    Resource.BUCKET: "GET, HEAD, PUT, POST, DELETE",
    Resource.OBJECT: "GET, HEAD, PUT, DELETE",
    Resource.CONTROL: "GET, POST, DELETE",
}


def parse_target(head: RequestHead, settings: S3Settings) -> Target:
    """Find the operation that a request names.

    Raises: InvalidURI, KeyTooLongError, InvalidBucketName, InvalidArgument (two selectors),
    MethodNotAllowed, PreconditionFailed (a POST to a bucket that is not a form), BadRequest (an
    OPTIONS request that is not a preflight).
    """
    if is_for_control(head):
        return _control_target(head)
    bucket, key = split_path(head, settings)
    if key and len(key) * 4 > KEY_BYTES_MAX:
        size_bytes = len(key.encode())
        if size_bytes > KEY_BYTES_MAX:
            raise KeyTooLongError(str(size_bytes), str(KEY_BYTES_MAX))
    resource = _OBJECT if key else Resource.BUCKET if bucket else Resource.SERVICE
    if head.method == "OPTIONS":
        if "origin" not in head.headers:
            raise BadRequest(message="Insufficient information. Origin request header needed.")
        if "access-control-request-method" not in head.headers:
            raise BadRequest(message="Invalid Access-Control-Request-Method: null")
        return Target(PREFLIGHT, None, resource, bucket, key, "")
    if not head.params:
        return _route(head, resource, bucket, key, "")
    selector = _selector(head)
    if not bucket:  # the service ignores the selectors of buckets and objects
        own = selector if (head.method, selector) in ROUTES[resource] else ""
        target = _route(head, resource, bucket, key, own)
    elif (
        key
        and selector not in _OBJECT_SELECTORS
        and selector not in _SNAPSHOT_SELECTORS
        and (head.method, selector) not in _OBJECT_ROUTES
    ):
        target = _route(head, Resource.BUCKET, bucket, "", selector)
    else:
        target = _route(head, resource, bucket, key, selector)
    return _unless_unknown_selector(target, head, selector, has_key=bool(key))


def _control_target(head: RequestHead) -> Target:
    bucket = tagged_bucket(head)
    if bucket is None:
        return Target(UNSUPPORTED, None, Resource.CONTROL, "", "", "")
    target = _route(head, Resource.CONTROL, bucket, "", "")
    return _unless_unknown_selector(target, head, "", has_key=False)


def _unless_unknown_selector(
    target: Target, head: RequestHead, selector: str, *, has_key: bool
) -> Target:
    """Return ``target``, or an unsupported one if a parameter may select another operation."""
    if target.declaration is None or target.is_form_upload:
        return target
    unknown = unknown_selector(head, selector, has_key=has_key, own=target.declaration.parameters)
    if unknown:
        return replace(target, label=UNSUPPORTED, declaration=None, selector=unknown)
    return target


def _route(head: RequestHead, resource: Resource, bucket: str, key: str, selector: str) -> Target:
    """Look up the operation, disregarding unknown query parameters."""
    method = head.method
    routes = _OBJECT_ROUTES if key else ROUTES[resource]  # hashing an enum member is slow
    for declaration in routes.get((method, selector), ()):
        if declaration.when is None or declaration.when(head):
            return Target(declaration.label, declaration, resource, bucket, key, selector)
    if not selector:
        if method == "POST" and resource is Resource.BUCKET:
            raise PreconditionFailed(
                "Bucket POST must be of the enclosure-type multipart/form-data"
            )
        raise _not_allowed(method, resource, _ALLOW[resource])
    if method not in _SELECTOR_METHODS:
        raise _not_allowed(method, resource, ", ".join(_SELECTOR_METHODS))
    if method in _NOT_ALLOWED.get(selector, ()):
        declared = {
            declaration.method for declaration in DECLARATIONS if declaration.selector == selector
        }
        allow = ", ".join(name for name in _SELECTOR_METHODS if name in declared)
        raise _not_allowed(method, resource, allow)
    return Target(UNSUPPORTED, None, resource, bucket, key, selector)


def _not_allowed(method: str, resource: Resource, allow: str) -> MethodNotAllowed:
    """Return a 405 with the ``Allow`` header that RFC 9110, 15.5.6 requires."""
    return MethodNotAllowed(method, resource.value, headers=(("Allow", allow),))


def _selector(head: RequestHead) -> str:
    """Return the selector in the query, or an empty string. Raises: InvalidArgument for two."""
    found = [name for name in head.params if name in SELECTORS]
    if len(found) > 1:
        if set(found) == {"part", "uploadId"}:  # GetPart takes the upload id as an argument
            return "part"
        raise InvalidArgument(
            "ResourceType",
            found[0],
            message=f"Conflicting query string parameters: {', '.join(found)}",
        )
    return found[0] if found else ""
