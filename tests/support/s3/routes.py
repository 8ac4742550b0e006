"""One request for each operation label, and a sender for each form of authentication."""

import base64
import hashlib
import hmac
import json
import time
from collections.abc import Callable
from copy import replace
from dataclasses import dataclass
from urllib.parse import parse_qsl

from sos.catalog.schema.model import account_number
from tests.support.s3.endpoint import OWNER_ID
from tests.support.s3.raw_client import (
    Credentials,
    Mode,
    RawClient,
    RawResponse,
    Signer,
    canonical_query,
    crc32_base64,
    sign_v2,
    string_to_sign_v2,
)
from tests.support.s3.requests import find_operation

BUCKET = "guarded"
KEY = "secret"
Pairs = tuple[tuple[str, str], ...]
_UPLOAD = ("uploadId", "0" * 32)
_TAGS = b"<Tagging><TagSet><Tag><Key>a</Key><Value>b</Value></Tag></TagSet></Tagging>"
_DELETE = b"<Delete><Object><Key>scratch</Key></Object></Delete>"
_TRANSACTION = b'{"operations": [{"op": "delete", "key": "scratch"}]}'
_FORM = "multipart/form-data; boundary=x"
OBJECT_PATH = f"/{BUCKET}/{KEY}"
TAGS_PATH = "/v20180820/tags/arn%3Aaws%3As3%3A%3A%3A"  # of S3 Control; a bucket's name follows


@dataclass(frozen=True, slots=True, kw_only=True)
class Route:
    """A repeatable request, with the status and code that the bucket owner gets.

    ``reads`` is true if the request changes nothing.
    """

    method: str
    path: str
    status: int
    code: str = ""
    query: Pairs = ()
    headers: Pairs = ()
    body: bytes = b""
    reads: bool = False

    @property
    def target(self) -> str:
        pairs = canonical_query(self.query)
        return f"{self.path}?{pairs}" if pairs else self.path


def _bucket(method: str, status: int, code: str = "", **more: object) -> Route:
    return Route(method=method, path=f"/{BUCKET}", status=status, code=code, **more)


def _object(method: str, status: int, code: str = "", key: str = KEY, **more: object) -> Route:
    return Route(method=method, path=f"/{BUCKET}/{key}", status=status, code=code, **more)


def _control(method: str, status: int, **more: object) -> Route:
    headers = (("x-amz-account-id", account_number(OWNER_ID)),)
    return Route(method=method, path=TAGS_PATH + BUCKET, headers=headers, status=status, **more)


def _of(selector: str) -> Pairs:
    return ((selector, ""),)


def _snapshots(method: str, query: str, status: int = 404, code: str = "NoSuchSnapshot") -> Route:
    """None of these counts as a read, because a read-only key may not use snapshots."""
    return _bucket(method, status, code, query=tuple(parse_qsl(query, keep_blank_values=True)))


_STRANGER, _CHANGED = "mirror=m&lineage=other", (409, "MirrorSourceChanged")
SNAPSHOT_ROUTES = {
    "OpenMirrorRound": _snapshots("POST", f"sos-mirror&{_STRANGER}&x-level=21", *_CHANGED),
    "GetMirrorPage": _snapshots("GET", f"sos-mirror&{_STRANGER}&snapshot=1&x-level=21", *_CHANGED),
    "GetMirrorBody": _snapshots("GET", f"sos-mirror-body&{_STRANGER}&snapshot=1&key=k", *_CHANGED),
    "GetMirrorDigest": _snapshots(
        "GET", f"sos-mirror-digest&{_STRANGER}&snapshot=1&key=k", *_CHANGED
    ),
    "GetMirrorInventory": _snapshots("GET", "sos-mirror-inventory", 200, ""),
    "ReleaseMirror": _snapshots("POST", "sos-mirror-release&mirror=m", 204, ""),
    "ListSnapshots": _snapshots("GET", "sos-snapshots", 200, ""),
    "CreateSnapshot": _snapshots("PUT", "sos-snapshots&name=s&at-ms=1", 400, "TimeOutsideHistory"),
    "DeleteSnapshot": _snapshots("DELETE", "sos-snapshots&name=s"),
    "ListPastObjects": _snapshots("GET", "sos-past", 200, ""),
    "DiffSnapshots": _snapshots("GET", "sos-diff&from=s"),
    "RollbackBucket": _snapshots("POST", "sos-rollback&snapshot=s"),
    "ForkBucket": _snapshots("POST", "sos-fork&snapshot=s&target=buk"),
    "DeployWebsite": _snapshots("POST", "sos-deploy&snapshot=s", 400, "InvalidRequest"),
    "GetBucketTask": _snapshots("GET", "sos-task&id=1", 404, "NoSuchTask"),
    "CancelBucketTask": _snapshots("POST", "sos-cancel&id=1", 404, "NoSuchTask"),
    "PutBucketHistory": _snapshots("PUT", "sos-history&keep-s=0", 204, ""),
    "PutSnapshotSchedule": _snapshots("PUT", "sos-schedule&every-s=0", 204, ""),
}
ROUTES: dict[str, Route] = {
    **SNAPSHOT_ROUTES,
    "ListMirrorBuckets": Route(method="GET", path="/", status=200, query=_of("sos-mirror")),
    "ListBuckets": Route(method="GET", path="/", status=200, reads=True),
    "CreateBucket": _bucket("PUT", 200),
    "HeadBucket": _bucket("HEAD", 200, reads=True),
    "DeleteBucket": _bucket("DELETE", 409, "BucketNotEmpty"),
    "GetBucketLocation": _bucket("GET", 200, query=_of("location"), reads=True),
    "ListObjects": _bucket("GET", 200, reads=True),
    "ListObjectsV2": _bucket("GET", 200, query=(("list-type", "2"),), reads=True),
    "ListObjectVersions": _bucket("GET", 200, query=_of("versions"), reads=True),
    "GetBucketSetting": _bucket("GET", 404, "NoSuchBucketPolicy", query=_of("policy"), reads=True),
    "PutBucketSetting": _bucket("PUT", 400, "MalformedPolicy", query=_of("policy"), body=b"{}"),
    "DeleteBucketSetting": _bucket("DELETE", 204, query=_of("policy")),
    "GetBucketPolicyStatus": _bucket(
        "GET", 404, "NoSuchBucketPolicy", query=_of("policyStatus"), reads=True
    ),
    "ListTagsForResource": _control("GET", 200, reads=True),
    "TagResource": _control("POST", 204, body=b"<TagResourceRequest><Tags/></TagResourceRequest>"),
    "UntagResource": _control("DELETE", 204, query=(("tagKeys", "a"),)),
    "ListObjectAnnotations": _object("GET", 200, query=_of("annotation"), reads=True),
    "GetBucketAcl": _bucket("GET", 200, query=_of("acl"), reads=True),
    "PutBucketAcl": _bucket("PUT", 200, query=_of("acl"), headers=(("x-amz-acl", "private"),)),
    "GetBucketVersioning": _bucket("GET", 200, query=_of("versioning"), reads=True),
    "PutBucketVersioning": _bucket(
        "PUT", 400, "MalformedXML", query=_of("versioning"), body=b"<x/>"
    ),
    "ListMultipartUploads": _bucket("GET", 200, query=_of("uploads"), reads=True),
    "GetBucketChanges": _bucket(
        "GET", 404, "ChangeFeedNotEnabled", query=_of("sos-changes"), reads=True
    ),
    # A valid request would never end. The owner is checked after the caller is authorized.
    "ListenBucketNotification": _bucket(
        "GET",
        403,
        "AccessDenied",
        query=(("events", "s3:ObjectCreated:*"),),
        headers=(("x-amz-expected-bucket-owner", "0" * 12),),
        reads=True,
    ),
    "DeleteObjects": _bucket(
        "POST",
        200,
        query=_of("delete"),
        headers=(("x-amz-checksum-crc32", crc32_base64(_DELETE)),),
        body=_DELETE,
    ),
    "Transaction": _bucket("POST", 200, query=_of("sos-transaction"), body=_TRANSACTION),
    "RenameObject": _object(
        "PUT",
        404,
        "NoSuchKey",
        key="scratch",
        query=_of("renameObject"),
        headers=(("x-amz-rename-source", "missing"),),
    ),
    "PostObject": _bucket("POST", 204, headers=(("content-type", _FORM),)),
    "Preflight": _object(
        "OPTIONS",
        403,
        "AccessForbidden",
        headers=(("origin", "http://a"), ("access-control-request-method", "GET")),
        reads=True,
    ),
    "GetSubresource": _bucket(
        "GET", 404, "ReplicationConfigurationNotFoundError", query=_of("replication"), reads=True
    ),
    "PutSubresource": _bucket("PUT", 200, query=_of("logging"), body=b"<BucketLoggingStatus/>"),
    "DeleteSubresource": _bucket("DELETE", 204, query=_of("replication")),
    "Unsupported": _object("GET", 501, "NotImplemented", query=_of("torrent"), reads=True),
    "PutObject": _object("PUT", 200, key="scratch", body=b"new"),
    "GetObject": _object("GET", 200, reads=True),
    "HeadObject": _object("HEAD", 200, reads=True),
    "DeleteObject": _object("DELETE", 204, key="scratch"),
    "GetObjectTagging": _object("GET", 200, query=_of("tagging"), reads=True),
    "PutObjectTagging": _object("PUT", 200, query=_of("tagging"), body=_TAGS),
    "DeleteObjectTagging": _object("DELETE", 204, query=_of("tagging")),
    "GetObjectAttributes": _object(
        "GET",
        200,
        query=_of("attributes"),
        headers=(("x-amz-object-attributes", "ETag"),),
        reads=True,
    ),
    "GetObjectAcl": _object("GET", 200, query=_of("acl"), reads=True),
    "PutObjectAcl": _object("PUT", 200, query=_of("acl"), headers=(("x-amz-acl", "private"),)),
    "GetObjectLock": _object("GET", 400, "InvalidRequest", query=_of("retention"), reads=True),
    "PutObjectLock": _object("PUT", 400, "MalformedXML", query=_of("legal-hold"), body=b"<x/>"),
    "CreateMultipartUpload": _object("POST", 200, query=_of("uploads")),
    "UploadPart": _object(
        "PUT", 404, "NoSuchUpload", query=(("partNumber", "1"), _UPLOAD), body=b"new"
    ),
    "ListParts": _object("GET", 404, "NoSuchUpload", query=(_UPLOAD,), reads=True),
    "CompleteMultipartUpload": _object("POST", 400, "MalformedXML", query=(_UPLOAD,), body=b"<x/>"),
    "AbortMultipartUpload": _object("DELETE", 404, "NoSuchUpload", query=(_UPLOAD,)),
}
UPLOADS = frozenset({"PutObject", "UploadPart"})  # these accept aws-chunked bodies


# --- forms of authentication ----------------------------------------------------------------------
Send = Callable[[RawClient, Route, Credentials], RawResponse]


def plain(client: RawClient, route: Route, target: str = "", *headers: str) -> RawResponse:
    """Send the request unsigned, with these additional header lines."""
    own = [f"{name}: {value}" for name, value in route.headers]
    if route.method in ("PUT", "POST"):
        own.append(f"Content-Length: {len(route.body)}")
    lines = [f"{route.method} {target or route.target} HTTP/1.1", f"Host: {client.authority}"]
    client.send("\r\n".join([*lines, *own, *headers, "", ""]).encode() + route.body)
    return client.receive(route.method)


def _signed(mode: Mode, *, has_trailer: bool = False) -> Send:
    def send(client: RawClient, route: Route, credentials: Credentials) -> RawResponse:
        client.signer = Signer(credentials)
        return client.request(
            route.method,
            route.path,
            query=route.query,
            headers=dict(route.headers),
            body=route.body,
            mode=mode,
            trailer=("x-amz-checksum-crc32", crc32_base64(route.body)) if has_trailer else None,
        )

    return send


def _presigned(client: RawClient, route: Route, credentials: Credentials) -> RawResponse:
    target = Signer(credentials).presign(
        route.method, client.authority, route.path, query=route.query, headers=dict(route.headers)
    )
    return plain(client, route, target)


def _twice(client: RawClient, route: Route, credentials: Credentials) -> RawResponse:
    """Send one valid signature in the header and another in the query."""
    signer = Signer(credentials)
    target = signer.presign(
        route.method, client.authority, route.path, query=route.query, headers=dict(route.headers)
    )
    headers = {"host": client.authority, "x-amz-date": signer.stamp(), **dict(route.headers)}
    value, _ = signer.authorization(
        *(route.method, route.path, route.query, headers, "UNSIGNED-PAYLOAD", signer.stamp())
    )
    stamp = f"x-amz-date: {signer.stamp()}"
    return plain(client, route, target, stamp, f"Authorization: {value}")


def _signature_v2(route: Route, credentials: Credentials, date: str) -> str:
    text = string_to_sign_v2(route.method, route.path, route.query, dict(route.headers), date)
    return sign_v2(credentials.secret_key, text)


def signed_v2(
    client: RawClient, route: Route, credentials: Credentials, ago_s: float = 0.0
) -> RawResponse:
    """Sign with Signature Version 2 in the header."""
    date = time.strftime("%a, %d %b %Y %H:%M:%S GMT", time.gmtime(time.time() - ago_s))
    value = f"AWS {credentials.access_key}:{_signature_v2(route, credentials, date)}"
    return plain(client, route, "", f"Date: {date}", f"Authorization: {value}")


def presigned_v2(
    client: RawClient, route: Route, credentials: Credentials, ago_s: float = 0.0
) -> RawResponse:
    """Presign with Signature Version 2, ``ago_s`` seconds ago and valid for five minutes."""
    expires = str(int(time.time() - ago_s) + 300)
    pairs = (
        ("AWSAccessKeyId", credentials.access_key),
        ("Expires", expires),
        ("Signature", _signature_v2(route, credentials, expires)),
    )
    return plain(client, route, f"{route.path}?{canonical_query([*route.query, *pairs])}")


def _form_v2(client: RawClient, route: Route, credentials: Credentials) -> RawResponse:
    policy = _policy({"key": "scratch"})
    fields = {
        "key": "scratch",
        "AWSAccessKeyId": credentials.access_key,
        "policy": policy,
        "signature": sign_v2(credentials.secret_key, policy),
    }
    return _send_form(client, route, fields)


def _policy(fields: dict[str, str]) -> str:
    conditions = [{"bucket": BUCKET}, *({name: value} for name, value in fields.items())]
    policy = {"expiration": "2099-01-01T00:00:00Z", "conditions": conditions}
    return base64.b64encode(json.dumps(policy).encode()).decode()


def _form(client: RawClient, route: Route, credentials: Credentials) -> RawResponse:
    """Send a browser form with a signed policy to the route."""
    signer = Signer(credentials)
    stamp = signer.stamp()
    fields = {
        "key": "scratch",
        "x-amz-algorithm": "AWS4-HMAC-SHA256",
        "x-amz-credential": f"{credentials.access_key}/{signer.scope(stamp)}",
        "x-amz-date": stamp,
    }
    fields["policy"] = _policy(fields)
    signature = hmac.new(signer.key(stamp), fields["policy"].encode(), hashlib.sha256)
    fields["x-amz-signature"] = signature.hexdigest()
    return _send_form(client, route, fields)


def _send_form(client: RawClient, route: Route, fields: dict[str, str]) -> RawResponse:
    parts = [
        f'--x\r\nContent-Disposition: form-data; name="{name}"\r\n\r\n{value}\r\n'
        for name, value in fields.items()
    ]
    file = (
        '--x\r\nContent-Disposition: form-data; name="file"; filename="f"\r\n\r\nnew\r\n--x--\r\n'
    )
    body = "".join([*parts, file]).encode()
    headers = {**dict(route.headers), "content-type": _FORM}
    lines = [f"{name}: {value}" for name, value in headers.items()]
    head = [f"{route.method} {route.target} HTTP/1.1", f"Host: {client.authority}", *lines]
    client.send("\r\n".join([*head, f"Content-Length: {len(body)}", "", ""]).encode() + body)
    return client.receive(route.method)


FORMS: dict[str, Send] = {
    "none": lambda client, route, _: plain(client, route),
    "header": _signed(Mode.SIGNED),
    "presigned": _presigned,
    "unsigned payload": _signed(Mode.UNSIGNED),
    "signed chunks": _signed(Mode.CHUNKED),
    "signed chunks and trailer": _signed(Mode.CHUNKED_TRAILER, has_trailer=True),
    "unsigned chunks and trailer": _signed(Mode.UNSIGNED_TRAILER, has_trailer=True),
    "form": _form,
    "SigV2": signed_v2,
    "SigV2 in the query": presigned_v2,
    "SigV2 form": _form_v2,
    "header and query": _twice,
}
CHUNKED = frozenset(name for name in FORMS if "chunks" in name)
SIGV2 = tuple(name for name in FORMS if "SigV2" in name)
POSTED = ("form", "SigV2 form")
NEVER = {"header and query": "InvalidArgument"}


def route_of(declaration, bucket):
    """Return a request for ``declaration``. A new operation fails here until it has a route."""
    route = ROUTES[declaration.label]
    headers = dict(route.headers)
    headers.pop("x-amz-expected-bucket-owner", None)
    if declaration.selector and declaration.selector not in dict(route.query):
        route = replace(route, query=((declaration.selector, ""),))
    if declaration.is_copy:
        headers["x-amz-copy-source"] = OBJECT_PATH
        route = replace(route, body=b"")
    if declaration.parse is not None:
        length = {"content-length": str(len(route.body))}
        found = find_operation(route.method, route.target, headers | length)
        assert type(found) is declaration.operation
    return replace(route, path=route.path.replace(BUCKET, bucket), headers=tuple(headers.items()))
