"""Authentication on every route, with each kind of invalid credential and each kind of tampering.

A refused request must not read or store anything, nor reveal whether a bucket exists (P20).
"""

import hashlib
import re
import time
from collections.abc import Callable, Iterator, Sequence
from copy import replace
from functools import partial

import pytest
from botocore.auth import S3SigV4Auth, S3SigV4QueryAuth
from botocore.awsrequest import AWSRequest
from botocore.credentials import Credentials as BotoCredentials

from sos.catalog.schema.commands import CreateAccessKey, CreateAccount
from sos.catalog.schema.model import AccessKeyId, AccountId
from sos.s3.routing.registry import DECLARATIONS
from sos.s3.routing.target import PREFLIGHT, SELECTORS, UNSUPPORTED
from sos.s3.settings import S3Settings
from tests.support.s3.endpoint import ACCESS_KEY, SECRET_KEY, Endpoint, serve
from tests.support.s3.raw_client import (
    V2_SIGNED,
    Credentials,
    Mode,
    RawClient,
    RawResponse,
    Signer,
    sign_v2,
)
from tests.support.s3.requests import find_target
from tests.support.s3.routes import (
    BUCKET,
    CHUNKED,
    FORMS,
    KEY,
    NEVER,
    POSTED,
    ROUTES,
    SIGV2,
    TAGS_PATH,
    UPLOADS,
    Route,
    presigned_v2,
    signed_v2,
)

OTHER_ACCOUNT = AccountId("0b" * 32)
ABOUT_BUCKETS = ("HeadBucket", "GetBucketLocation", "GetBucketVersioning")
CONTENT = b"for the owner alone"
METHODS = ("GET", "HEAD", "PUT", "POST", "DELETE")
Query = tuple[tuple[str, str], ...]


def routes(bucket: str) -> list[Route]:
    """Return every method on the service, a bucket, an object and each of their sub-resources."""
    found = [Route(method=m, path="/", status=0) for m in METHODS]
    for path in (f"/{bucket}", f"/{bucket}/{KEY}"):
        for method in METHODS:
            found.append(Route(method=method, path=path, status=0))
            found += [
                Route(method=method, path=path, status=0, query=((name, value),))
                for name, value in [*((s, "") for s in sorted(SELECTORS)), ("no-such", "x")]
            ]
    found.append(Route(method="GET", path=f"/{bucket}", status=0, query=(("list-type", "2"),)))
    return found


def one_of_each_kind(bucket: str) -> list[Route]:
    """Return one route per operation, for cases where only the credentials matter."""
    return [
        replace(route, path=route.path.replace(BUCKET, bucket))
        for kind, route in ROUTES.items()
        if kind != PREFLIGHT
    ]


@pytest.fixture(scope="module")
def endpoint(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Endpoint]:
    with serve(tmp_path_factory.mktemp("node")) as endpoint:
        with endpoint.client() as client:
            assert client.request("PUT", f"/{BUCKET}").status == 200
            assert client.request("PUT", f"/{BUCKET}/{KEY}", body=CONTENT).status == 200
        yield endpoint


@pytest.fixture
def client(endpoint: Endpoint) -> Iterator[RawClient]:
    with endpoint.client() as client:
        yield client


def _state(endpoint: Endpoint) -> tuple[object, object]:
    """Return the applied index and the blob files. A refused request changes neither."""
    return endpoint.store.applied(), sorted(endpoint.blob_files())


# --- senders --------------------------------------------------------------------------------------
Send = Callable[[RawClient, Route], RawResponse]


def _plain(client: RawClient, route: Route, *headers: str) -> RawResponse:
    lines = [f"{route.method} {route.target} HTTP/1.1", f"Host: {client.authority}", *headers]
    client.send(("\r\n".join(lines) + "\r\n\r\n").encode())
    return client.receive(route.method)


def _signed_by(credentials: Credentials, ago_s: float = 0.0, **more: object) -> Send:
    def send(client: RawClient, route: Route) -> RawResponse:
        client.signer = Signer(credentials, now=time.time() - ago_s, **more)
        return client.request(route.method, route.path, query=route.query)

    return send


def _presigned_by(credentials: Credentials, expires: str = "300", ago_s: float = 0.0) -> Send:
    def send(client: RawClient, route: Route) -> RawResponse:
        signer = Signer(credentials, now=time.time() - ago_s)
        target = signer.presign(
            route.method, client.authority, route.path, query=route.query, expires=expires
        )
        client.send(
            f"{route.method} {target} HTTP/1.1\r\nHost: {client.authority}\r\n\r\n".encode()
        )
        return client.receive(route.method)

    return send


OWNER = Credentials(access_key=ACCESS_KEY, secret_key=SECRET_KEY)
GUESSED = replace(OWNER, secret_key="guessed")
UNKNOWN = replace(OWNER, access_key="AKIDNOBODY00")
INVENTED = (
    "Authorization: AWS4-HMAC-SHA256 Credential="
    f"{ACCESS_KEY}/{{date}}/us-east-1/s3/aws4_request, "
    "SignedHeaders=host;x-amz-date, Signature={signature}"
)


def _invented(signature: str) -> Send:
    def send(client: RawClient, route: Route) -> RawResponse:
        stamp = client.signer.stamp()
        line = INVENTED.format(date=stamp[:8], signature=signature)
        payload = "x-amz-content-sha256: UNSIGNED-PAYLOAD"
        return _plain(client, route, f"x-amz-date: {stamp}", payload, line)

    return send


def _v2(send, credentials, code, ago_s=0.0):
    """Return a SigV2 sender and its expected error codes.

    An unsigned sub-resource gets AccessDenied, and a POST without a form gets MalformedPOSTRequest.
    """
    codes = {code, "AccessDenied", "MalformedPOSTRequest"}
    return partial(send, credentials=credentials, ago_s=ago_s), codes


INVALID_CREDENTIALS: dict[str, tuple[Send, set[str]]] = {
    "nothing": (_plain, {"AccessDenied"}),
    "wrong secret": (_signed_by(GUESSED), {"SignatureDoesNotMatch"}),
    "empty secret": (_signed_by(replace(OWNER, secret_key="")), {"SignatureDoesNotMatch"}),
    "unknown key": (_signed_by(UNKNOWN), {"InvalidAccessKeyId"}),
    "other region": (
        _signed_by(replace(OWNER, region="eu-west-1")),
        {"AuthorizationHeaderMalformed"},
    ),
    "other service": (_signed_by(OWNER, service="ec2"), {"AuthorizationHeaderMalformed"}),
    "late clock": (_signed_by(OWNER, ago_s=1000), {"RequestTimeTooSkewed"}),
    "early clock": (_signed_by(OWNER, ago_s=-1000), {"RequestTimeTooSkewed"}),
    "no signature": (_invented(""), {"AuthorizationHeaderMalformed"}),
    "invented signature": (_invented("0" * 64), {"SignatureDoesNotMatch"}),
    "short signature": (_invented("0" * 8), {"SignatureDoesNotMatch"}),
    "presigned with a wrong secret": (_presigned_by(GUESSED), {"SignatureDoesNotMatch"}),
    "presigned and expired": (_presigned_by(OWNER, "10", ago_s=60), {"AccessDenied"}),
    "presigned for zero seconds": (_presigned_by(OWNER, "0"), {"AccessDenied"}),
    "presigned for over a week": (
        _presigned_by(OWNER, "604801"),
        {"AuthorizationQueryParametersError"},
    ),
    "presigned with a negative expiry": (
        _presigned_by(OWNER, "-1"),
        {"AuthorizationQueryParametersError"},
    ),
    "SigV2, wrong secret": _v2(signed_v2, GUESSED, "SignatureDoesNotMatch"),
    "SigV2, unknown key": _v2(signed_v2, UNKNOWN, "InvalidAccessKeyId"),
    "SigV2, late clock": _v2(signed_v2, OWNER, "RequestTimeTooSkewed", ago_s=1000),
    "SigV2 URL, no secret": _v2(
        presigned_v2, replace(OWNER, secret_key=""), "SignatureDoesNotMatch"
    ),
    "SigV2 URL, expired": _v2(presigned_v2, OWNER, "AccessDenied", ago_s=301),
}
# These credentials are tried with every method on every sub-resource.
THOROUGH = {"nothing", "wrong secret", "presigned with a wrong secret"}
# Routing runs before authentication. Its errors reveal nothing about the catalog.
BEFORE_AUTHENTICATION = {"MethodNotAllowed", "PreconditionFailed", "InvalidArgument"}


@pytest.mark.parametrize("case", INVALID_CREDENTIALS)
def test_every_route_refuses_invalid_credentials(
    endpoint: Endpoint, client: RawClient, case: str
) -> None:
    """P20: every route refuses, with the same status whether or not the bucket exists."""
    send, codes = INVALID_CREDENTIALS[case]
    before = _state(endpoint)
    every = routes if case in THOROUGH else one_of_each_kind
    for there, absent in zip(every(BUCKET), every("no-such-bucket"), strict=True):
        answers = [send(client, route) for route in (there, absent)]
        statuses = [answer.status for answer in answers]
        assert statuses[0] == statuses[1], (there, answers)
        assert statuses[0] in (400, 403, 405, 412), (there, answers[0])
        for answer in answers:
            assert CONTENT not in answer.body
            assert SECRET_KEY.encode() not in answer.body
            assert there.method == "HEAD" or answer.code in codes | BEFORE_AUTHENTICATION, (
                there,
                answer,
            )
    assert _state(endpoint) == before


def test_owner_is_authenticated_on_every_read_route(client: RawClient) -> None:
    """Control case: the test above would also pass on a server that refuses every request."""
    for route in routes(BUCKET):
        if route.method in ("GET", "HEAD"):
            for send in (_signed_by(OWNER), _presigned_by(OWNER)):
                answer = send(client, route)
                incomplete = ("InvalidRequest", "InvalidArgument")
                assert answer.status in (200, 404, 405, 501) or answer.code in incomplete, (
                    route,
                    answer,
                )


# --- the matrix: every kind of request, by every kind of credential -------------------------------
LISTINGS = {"ListObjects", "ListObjectsV2", "ListObjectVersions", "ListMultipartUploads"}


def expected(kind: str, form: str) -> tuple[int, str]:
    """Return the status and error code that valid credentials of this form get."""
    route = ROUTES[kind]
    owner = (route.status, route.code)
    if kind == PREFLIGHT:
        return owner  # Browsers send a preflight without credentials.
    if kind == "PostObject":
        return owner if form in POSTED else (400, "MalformedPOSTRequest")
    if form == "none" or form in POSTED:
        return 403, "AccessDenied"
    if form in SIGV2 and any(name in SELECTORS - V2_SIGNED for name, _ in route.query):
        return 403, "AccessDenied"
    if form in SIGV2 and route.path.startswith(TAGS_PATH):
        return 403, "AccessDenied"
    if form == "SigV2 in the query" and kind in LISTINGS:
        return 403, "AccessDenied"
    if form in NEVER:
        return 400, NEVER[form]
    if form in CHUNKED and kind not in UPLOADS and kind != UNSUPPORTED:
        return 400, "InvalidRequest"
    return owner


def test_every_kind_of_request_is_in_the_matrix() -> None:
    """An operation that is missing from the matrix could bypass authentication unnoticed."""
    assert set(ROUTES) == {PREFLIGHT, UNSUPPORTED, *(each.label for each in DECLARATIONS)}
    for kind, route in ROUTES.items():
        found = find_target(route.method, route.target, dict(route.headers))
        assert found.label == kind


@pytest.mark.parametrize("form", FORMS)
def test_right_and_wrong_credentials_on_every_route(
    endpoint: Endpoint, client: RawClient, form: str
) -> None:
    """Valid credentials get the expected response. The same request with a wrong secret fails."""
    send = FORMS[form]
    files = endpoint.blob_files()
    for kind, route in ROUTES.items():
        applied = endpoint.store.applied()
        wrong = send(client, route, GUESSED)
        assert endpoint.store.applied() == applied, (kind, wrong)
        if kind != PREFLIGHT:
            assert wrong.status in (400, 403), (kind, wrong)
        assert CONTENT not in wrong.body

        right = send(client, route, OWNER)
        code = "" if route.method == "HEAD" else right.code
        status, wanted = expected(kind, form)
        assert (right.status, code) == (status, "" if route.method == "HEAD" else wanted), (
            kind,
            right,
        )
    assert endpoint.blob_files() == files, "small bodies must be stored inline"


def test_sigv2_can_be_turned_off(tmp_path):
    with serve(tmp_path, settings=S3Settings(sigv2=False)) as endpoint, endpoint.client() as client:
        assert client.request("PUT", f"/{BUCKET}").status == 200
        before = _state(endpoint)
        for form in SIGV2:
            for kind, route in ROUTES.items():
                if kind == PREFLIGHT or (kind == "PostObject") != (form in POSTED):
                    continue
                answer = FORMS[form](client, route, OWNER)
                assert answer.status == 400, (form, kind, answer)
                assert route.method == "HEAD" or b"--s3-sigv2 false" in answer.body
        assert _state(endpoint) == before


def test_sigv2_url_grants_no_sub_resource(endpoint, client):
    """Appending a sub-resource selector to a presigned URL must not grant access to it."""
    before = _state(endpoint)
    for path in (f"/{BUCKET}", f"/{BUCKET}/{KEY}"):
        for method in ("GET", "PUT", "POST", "DELETE"):
            signature = sign_v2(SECRET_KEY, f"{method}\n\n\n99999999999\n{path}")
            query = (
                ("AWSAccessKeyId", ACCESS_KEY),
                ("Expires", "99999999999"),
                ("Signature", signature),
            )
            route = Route(method=method, path=path, status=0, query=query)
            if method == "GET":  # The signature is valid, but no such URL may list a bucket.
                assert _plain(client, route).status == (200 if path.endswith(KEY) else 403)
            for selector in SELECTORS:
                answer = _plain(client, replace(route, query=(*query, (selector, ""))))
                assert answer.status in (403, 405), (method, path, selector, answer)
    assert _state(endpoint) == before


# Restricted keys: the arguments that create each key, and which operations it may perform on
# ``guarded/secret``.
CALLERS: dict[str, tuple[dict[str, object], Callable[[str], bool]]] = {
    "another account": ({"account": OTHER_ACCOUNT}, lambda kind: kind == "ListBuckets"),
    "read-only key": ({"read_only": True}, lambda kind: ROUTES[kind].reads),
    "key of another bucket": ({"buckets": ("other",)}, lambda kind: kind == "ListBuckets"),
    "key of another prefix": (
        {"prefixes": ("in/",)},
        lambda kind: kind in ("ListBuckets", *ABOUT_BUCKETS),
    ),
}


@pytest.mark.parametrize("caller", CALLERS)
def test_restricted_keys_are_enforced_on_every_route(
    endpoint: Endpoint, client: RawClient, caller: str
) -> None:
    """P20: every route refuses a request that the account or the key's limits do not permit."""
    limits, may = CALLERS[caller]
    key = AccessKeyId(f"KEY{list(CALLERS).index(caller)}")
    create = CreateAccessKey(access_key=key, secret_key="s", created_ms=1, **limits)
    for command in (CreateAccount(account=OTHER_ACCOUNT, name="other", created_ms=1), create):
        endpoint.start(endpoint.link.propose(command)).result(10)
    credentials = Credentials(access_key=key, secret_key="s")
    for kind, route in ROUTES.items():
        if kind in (PREFLIGHT, UNSUPPORTED):
            # Neither depends on the caller: a preflight has no credentials, and an unsupported
            # operation is refused before authorization.
            continue
        answer = FORMS["form" if kind == "PostObject" else "header"](client, route, credentials)
        code = "" if route.method == "HEAD" else answer.code
        if may(kind):
            assert (answer.status, code) == (route.status, route.code), (kind, answer)
        elif kind == "CreateBucket" and caller == "another account":
            assert (answer.status, code) == (409, "BucketAlreadyExists")
        elif kind == "ListMirrorBuckets" and answer.status == 200:
            assert BUCKET.encode() not in answer.body
        elif kind == "DeleteObjects" and answer.status == 200:
            assert b"<Code>AccessDenied</Code>" in answer.body  # The error is reported per key.
        else:
            assert answer.status == 403, (kind, answer)
            assert code in ("", "AccessDenied"), (kind, answer)


# --- requests that were modified after signing ----------------------------------------------------
def _swap(old: bytes, new: bytes) -> Callable[[bytes], bytes]:
    def change(head: bytes) -> bytes:
        assert head.count(old) == 1, (old, head)
        return head.replace(old, new)

    return change


def _add(line: bytes) -> Callable[[bytes], bytes]:
    return lambda head: head[:-2] + line + b"\r\n\r\n"


def _drop(name: bytes) -> Callable[[bytes], bytes]:
    return lambda head: b"".join(
        line for line in head.splitlines(keepends=True) if not line.startswith(name + b":")
    )


CHANGES: dict[str, Callable[[bytes], bytes]] = {
    "method": _swap(b"PUT /", b"DELETE /"),
    "bucket": _swap(b"PUT /guarded/", b"PUT /guarden/"),
    "key": _swap(b"/secret HTTP", b"/secreu HTTP"),
    "key, encoded otherwise and changed": _swap(b"/secret HTTP", b"/%73ecreu HTTP"),
    "query added": _swap(b"/secret HTTP", b"/secret?acl= HTTP"),
    "signed header changed": _swap(b"x-amz-meta-who: me", b"x-amz-meta-who: you"),
    "signed header doubled": _add(b"x-amz-meta-who: you"),
    "signed header dropped": _drop(b"x-amz-meta-who"),
    "plain signed header changed": _swap(b"content-type: a/b", b"content-type: a/c"),
    "plain signed header dropped": _drop(b"content-type"),
    "copy source added": _add(b"x-amz-copy-source: guarded/secret"),
    "metadata added": _add(b"x-amz-meta-more: x"),
    "acl added": _add(b"x-amz-acl: private"),
    "owner check added": _add(b"x-amz-expected-bucket-owner: x"),
    "security token added": _add(b"x-amz-security-token: x"),
    "date doubled": _add(b"x-amz-date: 20200101T000000Z"),
    "payload hash unsigned": _swap(
        b"x-amz-content-sha256: " + hashlib.sha256(b"new").hexdigest().encode(),
        b"x-amz-content-sha256: UNSIGNED-PAYLOAD",
    ),
    "signature in upper case": lambda head: (
        head[: head.index(b"Signature=")]
        + head[head.index(b"Signature=") :].replace(b"a", b"A").replace(b"b", b"B")
    ),
    "half of the signature": lambda head: re.sub(rb"(Signature=.{32}).{32}", rb"\1", head),
    "second authorization": _add(b"authorization: AWS4-HMAC-SHA256 x"),
}


@pytest.mark.parametrize("change", CHANGES)
def test_a_changed_request_is_refused(endpoint: Endpoint, client: RawClient, change: str) -> None:
    """P20: nothing that S3 acts on can be changed, added, dropped or duplicated after signing."""
    before = _state(endpoint)
    headers = {"x-amz-meta-who": "me", "content-type": "a/b"}
    head, body = client.build("PUT", f"/{BUCKET}/{KEY}", headers=headers, body=b"new")

    changed = CHANGES[change](head)
    assert changed != head
    client.send(changed + body)

    answer = client.receive("PUT")
    assert answer.status in (400, 403), answer
    assert _state(endpoint) == before


@pytest.mark.parametrize("name", ["host", "x-amz-date", "x-amz-meta-who"])
def test_unsigned_host_or_amz_header_is_refused(
    endpoint: Endpoint, client: RawClient, name: str
) -> None:
    """P20: a valid signature is refused if it does not cover the host or an x-amz-* header."""
    before = _state(endpoint)
    stamp = client.signer.stamp()
    headers = {
        "host": client.authority,
        "x-amz-date": stamp,
        "x-amz-meta-who": "me",
        "x-amz-content-sha256": "UNSIGNED-PAYLOAD",
    }
    value, _ = client.signer.authorization(
        *("PUT", f"/{BUCKET}/{KEY}", (), headers, "UNSIGNED-PAYLOAD", stamp),
        signed=[header for header in headers if header != name],
    )
    lines = [f"{header}: {text}" for header, text in headers.items()]
    request = [f"PUT /{BUCKET}/{KEY} HTTP/1.1", *lines, "Content-Length: 3"]
    client.send(("\r\n".join([*request, f"Authorization: {value}"]) + "\r\n\r\n").encode() + b"new")

    answer = client.receive("PUT")

    assert (answer.status, answer.code) == (403, "AccessDenied")
    assert answer.xml().findtext("HeadersNotSigned") == name
    assert _state(endpoint) == before


def test_two_mechanisms_at_once_are_refused(endpoint: Endpoint, client: RawClient) -> None:
    """The request has credentials in the header and in the query, each valid on its own."""
    target = client.signer.presign("GET", client.authority, f"/{BUCKET}/{KEY}")
    head, _ = client.build("GET", f"/{BUCKET}/{KEY}")
    client.send(head.replace(f"/{BUCKET}/{KEY}".encode(), target.encode(), 1))

    answer = client.receive()

    assert (answer.status, answer.code) == (400, "InvalidArgument")


@pytest.mark.parametrize("method", ["HEAD", "PUT", "DELETE", "POST"])
def test_presigned_url_is_valid_only_for_its_method_and_key(
    endpoint: Endpoint, client: RawClient, method: str
) -> None:
    """A presigned GET permits no other method, key or version."""
    before = _state(endpoint)
    target = client.signer.presign("GET", client.authority, f"/{BUCKET}/{KEY}")
    for changed in (target, target.replace(KEY, "secreu"), target + "&versionId=null"):
        is_same = changed == target
        used = method if is_same else "GET"
        client.send(f"{used} {changed} HTTP/1.1\r\nHost: {client.authority}\r\n\r\n".encode())
        assert client.receive(used).status in (403, 405), changed
    assert _state(endpoint) == before


# --- signed bodies --------------------------------------------------------------------------------
def _chunks(body: bytes) -> list[bytes]:
    """Split an aws-chunked body into chunks with their size lines. The terminator comes last."""
    parts, rest = [], body
    while rest:
        size = int(rest.partition(b";")[0], 16)
        end = rest.index(b"\r\n") + 2 + size + (2 if size else 0)
        parts.append(rest[:end] if size else rest)
        rest = rest[end:] if size else b""
    return parts


def _flip(data: bytes, at: int) -> bytes:
    return data[:at] + bytes([data[at] ^ 1]) + data[at + 1 :]


TAMPERINGS: dict[str, Callable[[list[bytes]], list[bytes]]] = {
    "a byte of the first chunk": lambda c: [_flip(c[0], 200), *c[1:]],
    "a byte of the last chunk": lambda c: [*c[:-2], _flip(c[-2], 200), c[-1]],
    "two chunks swapped": lambda c: [c[1], c[0], *c[2:]],
    "a chunk left out": lambda c: [c[0], *c[2:]],
    "a chunk twice": lambda c: [c[0], *c],
    "the signature of a chunk": lambda c: [_flip(c[0], c[0].index(b"=") + 5), *c[1:]],
    "the end left out": lambda c: c[:-1],
    "the signature of the end": lambda c: [*c[:-1], _flip(c[-1], c[-1].index(b"=") + 5)],
    "no signatures at all": lambda c: [
        *(b"%x\r\n" % 65536 + p[p.index(b"\r\n") + 2 :] for p in c[:-1]),
        b"0\r\n\r\n",
    ],
}


@pytest.mark.parametrize("chunks", [2, 4])
@pytest.mark.parametrize("tamper", TAMPERINGS)
def test_tampered_signed_chunks_store_nothing(endpoint: Endpoint, tamper: str, chunks: int) -> None:
    """P20: each chunk's signature binds it to its position and to the request."""
    before = _state(endpoint)
    with endpoint.client() as client:
        body = bytes(range(256)) * 256 * chunks
        head, sent = client.build("PUT", f"/{BUCKET}/chunks", body=body, mode=Mode.CHUNKED)
        changed = b"".join(TAMPERINGS[tamper](_chunks(sent)))
        client.send(
            head.replace(
                f"content-length: {len(sent)}".encode(), f"content-length: {len(changed)}".encode()
            )
            + changed
        )
        answer = client.receive("PUT")
    assert answer.status in (400, 403), answer
    assert _state(endpoint) == before


@pytest.mark.parametrize(
    "tamper",
    [
        lambda sent: sent.replace(b"x-amz-checksum-crc32:", b"x-amz-checksum-crc32:A"),
        lambda sent: sent.replace(b"x-amz-checksum-crc32", b"x-amz-checksum-crc33"),
        lambda sent: _flip(sent, sent.index(b"x-amz-trailer-signature:") + 30),
        lambda sent: sent[: sent.index(b"x-amz-trailer-signature:")] + b"\r\n",
        lambda sent: sent[: sent.index(b"x-amz-checksum-crc32:")] + b"\r\n",
    ],
    ids=["value", "name", "signature", "no signature", "no trailer"],
)
def test_tampered_signed_trailers_store_nothing(
    endpoint: Endpoint, client: RawClient, tamper: Callable[[bytes], bytes]
) -> None:
    """P20: the trailer is signed too."""
    before = _state(endpoint)
    head, sent = client.build(
        *("PUT", f"/{BUCKET}/trailer"),
        body=b"x" * 10,
        mode=Mode.CHUNKED_TRAILER,
        trailer=("x-amz-checksum-crc32", "jt9Hdw=="),
    )
    changed = tamper(sent)
    assert changed != sent
    length = f"content-length: {len(sent)}".encode()
    client.send(head.replace(length, f"content-length: {len(changed)}".encode()) + changed)

    answer = client.receive("PUT")

    assert answer.status in (400, 403), answer
    assert _state(endpoint) == before


# --- a signature is bound to its path -------------------------------------------------------------
ODD_PATHS = (
    *("a%2Fb", "a/b", "a//b", "a%252Fb", "a+b", "a%20b", "a%2Bb", "~", "%7E", "a/../b"),
    *("b", "a/./b"),
    *("%C3%BC", "u%CC%88", "a;b", "a%3Bb", "a=b", "a%26b", "a:b", "*", "%2A", "(a)", "a%3Fb"),
)  # fmt: skip


def _botocore(path: str, *, presigned: bool) -> AWSRequest:
    credentials = BotoCredentials(ACCESS_KEY, SECRET_KEY)
    signer = S3SigV4QueryAuth if presigned else S3SigV4Auth
    request = AWSRequest(method="GET", url=f"http://h:1/{BUCKET}/{path}")
    signer(credentials, "s3", "us-east-1").add_auth(request)
    return request


def _target_and_lines(path: str, *, presigned: bool) -> tuple[str, Sequence[str]]:
    request = _botocore(path, presigned=presigned)
    query = request.url.partition("?")[2] if presigned else ""
    lines = [] if presigned else [f"{name}: {value}" for name, value in request.headers.items()]
    return f"?{query}" if query else "", lines


@pytest.mark.parametrize("presigned", [False, True])
def test_signature_is_valid_for_only_one_path(endpoint: Endpoint, *, presigned: bool) -> None:
    """P20: botocore signs one path, and the signature is valid only for the same object key."""
    for signed in ODD_PATHS:
        query, lines = _target_and_lines(signed, presigned=presigned)
        with endpoint.client() as client:
            for sent in ODD_PATHS:
                head = [f"GET /{BUCKET}/{sent}{query} HTTP/1.1", "Host: h:1", *lines]
                client.send(("\r\n".join(head) + "\r\n\r\n").encode())
                answer = client.receive()
                same = _decoded(signed) == _decoded(sent)
                if signed == sent:
                    assert (answer.status, answer.code) == (404, "NoSuchKey"), (signed, answer)
                elif not same:
                    assert (answer.status, answer.code) == (403, "SignatureDoesNotMatch"), (
                        signed,
                        sent,
                        answer,
                    )


def _decoded(path: str) -> bytes:
    return bytes(
        int(piece[:2], 16) if is_escape else ord(piece) for piece, is_escape in _pieces(path)
    )


def _pieces(path: str) -> Iterator[tuple[str, bool]]:
    at = 0
    while at < len(path):
        if path[at] == "%":
            yield path[at + 1 : at + 3], True
            at += 3
        else:
            yield path[at], False
            at += 1
