"""Invalid requests and their responses, as docs/reference/s3-compatibility.md lists them."""

import base64
import hashlib
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass

from tests.support.s3.raw_client import (
    VERSIONING_ENABLED,
    Mode,
    RawClient,
    RawResponse,
    crc32_base64,
)

Send = Callable[["Context"], RawResponse]
CONTENT = b"0123456789"
KEY = "there"


@dataclass
class Context:
    """A connection, and a bucket that holds the object ``KEY`` with the body ``CONTENT``."""

    client: RawClient
    bucket: str

    def url(self, key: str = "new") -> str:
        return f"/{self.bucket}/{key}"


@dataclass(frozen=True, slots=True, kw_only=True)
class Case:
    """One request and its expected response.

    ``element`` is an error code inside a 200 response. ``half_closes`` means that the client shuts
    down its sending side and keeps reading. TLS cannot do that, so no response is expected over
    TLS.
    """

    name: str
    send: Send
    status: int
    code: str = ""
    closes: bool = False
    element: str = ""
    half_closes: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class Group:
    """The cases for one kind of invalid input."""

    topic: str
    cases: tuple[Case, ...]


def md5_base64(data: bytes) -> str:
    return base64.b64encode(hashlib.md5(data, usedforsecurity=False).digest()).decode()


# --- ways to send ---------------------------------------------------------------------------------
def raw(lines: str, body: bytes = b"") -> Send:
    """Send unsigned raw bytes, which the server must reject before authentication."""

    def send(context: Context) -> RawResponse:
        context.client.send(lines.replace("\n", "\r\n").encode("latin-1") + b"\r\n\r\n" + body)
        return context.client.receive()

    return send


def signed(
    method: str,
    key: str = "new",
    *,
    on_bucket: bool = False,
    query: Sequence[tuple[str, str]] = (),
    headers: Mapping[str, str] | None = None,
    body: bytes = b"",
    mode: Mode = Mode.SIGNED,
    trailer: tuple[str, str] | None = None,
    transfer_chunked: bool = False,
    content_length: bool = True,
) -> Send:
    """Send a signed request for the bucket or for one of its keys."""

    def send(context: Context) -> RawResponse:
        path = f"/{context.bucket}" if on_bucket else context.url(key)
        filled = {
            name: value.replace("{b}", context.bucket) for name, value in (headers or {}).items()
        }
        return context.client.request(
            method,
            path,
            query=query,
            headers=filled,
            body=body,
            mode=mode,
            trailer=trailer,
            transfer_chunked=transfer_chunked,
            content_length=content_length,
        )

    return send


_STATEMENT = (
    '{"Effect": "Allow", "Principal": "*", "Action": "s3:GetObject",'
    ' "Resource": "arn:aws:s3:::{b}/*", "Condition": {}}'
)


def _policy(name: str, text: str, code: str = "MalformedPolicy") -> Case:
    """Return a case that puts a bucket policy, with ``{b}`` replaced by the bucket name."""

    def send(context: Context) -> RawResponse:
        body = text.replace("{b}", context.bucket).encode()
        return context.client.request(
            "PUT", f"/{context.bucket}", query=[("policy", "")], body=body
        )

    return Case(name=name, send=send, status=400, code=code)


_ANY = "<AllowedOrigin>*</AllowedOrigin>"
_GET = "<AllowedMethod>GET</AllowedMethod>"


def in_upload(
    method: str,
    *,
    key: str = "new",
    query: Sequence[tuple[str, str]] = (),
    headers: Mapping[str, str] | None = None,
    body: bytes = b"",
    mode: Mode = Mode.SIGNED,
) -> Send:
    """Create a multipart upload for the key ``new``, and send a request with its upload id."""

    def send(context: Context) -> RawResponse:
        created = context.client.request("POST", context.url(), query=(("uploads", ""),))
        upload = created.xml().findtext("UploadId") or ""
        request = signed(
            method, key, query=(*query, ("uploadId", upload)), headers=headers, body=body, mode=mode
        )
        return request(context)

    return send


def complete_document(number: str, etag: str) -> bytes:
    part = f"<Part><PartNumber>{number}</PartNumber><ETag>{etag}</ETag></Part>"
    return f"<CompleteMultipartUpload>{part}</CompleteMultipartUpload>".encode()


def tagging_document(tags: Sequence[tuple[str, str]]) -> bytes:
    rows = "".join(f"<Tag><Key>{key}</Key><Value>{value}</Value></Tag>" for key, value in tags)
    return f"<Tagging><TagSet>{rows}</TagSet></Tagging>".encode()


def _enable_versioning(context: Context) -> None:
    response = context.client.request(
        "PUT", f"/{context.bucket}", query=(("versioning", ""),), body=VERSIONING_ENABLED
    )
    assert response.status == 200, response


def gone_version(method: str) -> Send:
    """Send a request for a version that was permanently deleted."""

    def send(context: Context) -> RawResponse:
        _enable_versioning(context)
        url = context.url("versions")
        made = context.client.request("PUT", url, body=b"x")
        version = (("versionId", made.header("x-amz-version-id") or ""),)
        context.client.request("PUT", url, body=b"y")
        context.client.request("DELETE", url, query=version)
        return context.client.request(method, url, query=version)

    return send


def copy_of_a_marker(*, by_version: bool) -> Send:
    """Send a copy request whose source is a delete marker."""

    def send(context: Context) -> RawResponse:
        _enable_versioning(context)
        marker = context.client.request("DELETE", context.url("marked"))
        source = f"/{context.bucket}/marked"
        if by_version:
            source += f"?versionId={marker.header('x-amz-version-id')}"
        return context.client.request("PUT", context.url(), headers={"x-amz-copy-source": source})

    return send


def path(method: str, text: str) -> Send:
    """Send a signed request for an absolute path."""
    return lambda context: context.client.request(method, text.replace("{b}", context.bucket))


def put(headers: Mapping[str, str] | None = None, body: bytes = CONTENT) -> Send:
    return signed("PUT", headers=headers, body=body)


def stream(
    change: Callable[[bytes], bytes],
    *,
    data: bytes = CONTENT,
    mode: Mode = Mode.UNSIGNED_TRAILER,
    trailer: tuple[str, str] | None = None,
    headers: Mapping[str, str] | None = None,
    chunk_bytes: int = 64 * 1024,
) -> Send:
    """Send a PUT whose aws-chunked body is modified by ``change`` after signing."""

    def send(context: Context) -> RawResponse:
        head, sent = context.client.build(
            "PUT",
            context.url(),
            body=data,
            mode=mode,
            trailer=trailer,
            headers=headers,
            content_length=False,
            chunk_bytes=chunk_bytes,
        )
        changed = change(sent)
        length = f"\r\ncontent-length: {len(changed)}\r\n\r\n".encode()
        context.client.send(head.removesuffix(b"\r\n\r\n") + length + changed)
        return context.client.receive()

    return send


def cut_off(announced: int, body: bytes) -> Send:
    """Send a PUT with a truncated body, half-close the connection, and read the response."""

    def send(context: Context) -> RawResponse:
        head, _ = context.client.build(
            "PUT",
            context.url(),
            headers={"content-length": str(announced)},
            mode=Mode.UNSIGNED,
        )
        context.client.send(head + body)
        context.client.end_sending()
        return context.client.receive()

    return send


def delete_many(
    document: bytes, headers: Mapping[str, str] | None = None, mode: Mode = Mode.SIGNED
) -> Send:
    if headers is None:
        headers = {"content-md5": md5_base64(document)}
    return signed(
        "POST", on_bucket=True, query=[("delete", "")], headers=headers, body=document, mode=mode
    )


def same(data: bytes) -> bytes:
    return data


BIG = b"x" * 20_000
TOO_LONG_KEY = "k" * 1025
CRC_TRAILER = ("x-amz-checksum-crc32", crc32_base64(CONTENT))
ONE_KEY = b"<Delete><Object><Key>none</Key></Object></Delete>"
MANY_KEYS = b"<Delete>" + b"<Object><Key>k</Key></Object>" * 1001 + b"</Delete>"

_DAYS = "<Expiration><Days>1</Days></Expiration>"
_ON = "<Filter/><Status>Enabled</Status>"


def _lock(until: str = "2999-01-01T00:00:00Z", mode: str = "GOVERNANCE") -> dict[str, str]:
    return {"x-amz-object-lock-mode": mode, "x-amz-object-lock-retain-until-date": until}


def _lifecycle(name: str, *rules: str, code: str = "InvalidArgument") -> Case:
    body = "".join(f"<Rule>{rule}</Rule>" for rule in rules)
    return Case(
        name=f"lifecycle: {name}",
        send=signed(
            "PUT",
            on_bucket=True,
            query=(("lifecycle", ""),),
            body=f"<LifecycleConfiguration>{body}</LifecycleConfiguration>".encode(),
        ),
        status=400,
        code=code,
    )


GROUPS: tuple[Group, ...] = (
    Group(
        topic="malformed HTTP",
        cases=(
            Case(name="version", send=raw("GET / HTTP/2.0\nHost: h"), status=400, closes=True),
            Case(name="request line", send=raw("GET /"), status=400, closes=True),
            Case(
                name="header line",
                send=raw("GET / HTTP/1.1\nHost: h\nno colon"),
                status=400,
                closes=True,
            ),
            Case(
                name="both lengths",
                send=raw(
                    "PUT /b/k HTTP/1.1\nHost: h\nContent-Length: 1\nTransfer-Encoding: chunked",
                    b"0\r\n\r\n",
                ),
                status=400,
                closes=True,
            ),
            Case(
                name="two lengths",
                send=raw("PUT /b/k HTTP/1.1\nHost: h\nContent-Length: 1\nContent-Length: 2", b"ab"),
                status=400,
                closes=True,
            ),
            Case(
                name="negative",
                send=raw("PUT /b/k HTTP/1.1\nHost: h\nContent-Length: -1"),
                status=400,
                closes=True,
            ),
            Case(
                name="empty",
                send=raw("PUT /b/k HTTP/1.1\nHost: h\nContent-Length:"),
                status=400,
                closes=True,
            ),
            Case(
                name="not digits",
                send=raw("PUT /b/k HTTP/1.1\nHost: h\nContent-Length: 0x1"),
                status=400,
                closes=True,
            ),
        ),
    ),
    Group(
        topic="header and path limits",
        cases=(
            Case(
                name="headers",
                send=signed("GET", KEY, headers={"x-filler": "f" * 8200}),
                status=400,
                code="RequestHeaderSectionTooLarge",
            ),
            Case(name="percent", send=path("GET", "/{b}/a%zz"), status=400, code="InvalidURI"),
            Case(name="percent cut", send=path("GET", "/{b}/a%4"), status=400, code="InvalidURI"),
            Case(name="not UTF-8", send=path("GET", "/{b}/a%ff"), status=400, code="InvalidURI"),
            Case(
                name="surrogate", send=path("GET", "/{b}/%ed%a0%80"), status=400, code="InvalidURI"
            ),
            Case(
                name="long key GET",
                send=signed("GET", TOO_LONG_KEY),
                status=400,
                code="KeyTooLongError",
            ),
            Case(
                name="long key PUT",
                send=signed("PUT", TOO_LONG_KEY, body=CONTENT),
                status=400,
                code="KeyTooLongError",
            ),
        ),
    ),
    Group(
        topic="bucket names",
        cases=(
            Case(
                name="empty segment", send=path("GET", "//k"), status=400, code="InvalidBucketName"
            ),
            Case(name="create", send=path("PUT", "/No_Such"), status=400, code="InvalidBucketName"),
            Case(
                name="create IPv4",
                send=path("PUT", "/10.0.0.1"),
                status=400,
                code="InvalidBucketName",
            ),
            Case(name="others", send=path("GET", "/No_Such/k"), status=404, code="NoSuchBucket"),
        ),
    ),
    Group(
        topic="unknown parameters",
        cases=(
            Case(
                name="unknown",
                send=signed("GET", KEY, query=[("x-id", "GetObject")], headers={"x-unknown": "1"}),
                status=200,
            ),
            Case(
                name="location on a key",
                send=signed("GET", KEY, query=[("location", "")]),
                status=200,
            ),
        ),
    ),
    Group(
        topic="selectors and methods",
        cases=(
            Case(
                name="two selectors",
                send=signed("GET", on_bucket=True, query=[("acl", ""), ("policy", "")]),
                status=400,
                code="InvalidArgument",
            ),
            Case(
                name="PUT of a selector",
                send=signed("PUT", on_bucket=True, query=[("replication", "")], body=b"<x/>"),
                status=501,
                code="NotImplemented",
            ),
            Case(
                name="HEAD of a selector",
                send=signed("HEAD", on_bucket=True, query=[("acl", "")]),
                status=405,
            ),
            Case(name="PATCH", send=signed("PATCH", KEY), status=405, code="MethodNotAllowed"),
            Case(name="POST object", send=signed("POST", KEY), status=405, code="MethodNotAllowed"),
            Case(
                name="POST bucket",
                send=signed("POST", on_bucket=True),
                status=412,
                code="PreconditionFailed",
            ),
        ),
    ),
    Group(
        topic="missing length",
        cases=(
            Case(
                name="no length",
                send=signed("PUT", content_length=False),
                status=411,
                code="MissingContentLength",
            ),
            Case(
                name="no decoded length",
                send=signed(
                    "PUT",
                    body=CONTENT,
                    headers={"x-amz-content-sha256": Mode.UNSIGNED_TRAILER.value},
                    mode=Mode.UNSIGNED,
                ),
                # The client signed another payload mode, and authentication is checked first.
                status=403,
                code="SignatureDoesNotMatch",
            ),
            Case(
                name="bad decoded length",
                send=stream(same, headers={"x-amz-decoded-content-length": "ten"}),
                status=411,
                code="MissingContentLength",
            ),
            Case(
                name="empty decoded length",
                send=stream(same, headers={"x-amz-decoded-content-length": ""}),
                status=411,
                code="MissingContentLength",
            ),
            Case(
                name="plain chunked",
                send=signed("PUT", body=CONTENT, transfer_chunked=True),
                status=501,
                code="NotImplemented",
            ),
        ),
    ),
    Group(
        topic="oversized objects",
        cases=(
            Case(
                name="object",
                send=signed(
                    "PUT", headers={"content-length": str(5 * 1024**3 + 1)}, mode=Mode.UNSIGNED
                ),
                status=400,
                code="EntityTooLarge",
                closes=True,
            ),
            Case(
                name="part",
                send=in_upload(
                    "PUT",
                    query=(("partNumber", "1"),),
                    headers={"content-length": str(5 * 1024**3 + 1)},
                    mode=Mode.UNSIGNED,
                ),
                status=400,
                code="EntityTooLarge",
                closes=True,
            ),
        ),
        # tests/unit/catalog/test_rules.py covers a copy source over 5 GiB.
    ),
    Group(
        topic="incomplete bodies",
        cases=(
            Case(
                name="cut",
                send=cut_off(100, b"short"),
                status=400,
                code="IncompleteBody",
                closes=True,
                half_closes=True,
            ),
            Case(
                name="framing",
                send=stream(lambda sent: sent.replace(b"\r\n0123", b"\r\n012")),
                status=400,
                code="IncompleteBody",
            ),
            Case(
                name="no last chunk",
                send=stream(lambda sent: sent.removesuffix(b"0\r\n\r\n")),
                status=400,
                code="IncompleteBody",
            ),
            Case(
                name="not met",
                send=stream(same, headers={"x-amz-decoded-content-length": "11"}),
                status=400,
                code="IncompleteBody",
            ),
            Case(
                name="exceeded",
                send=stream(same, headers={"x-amz-decoded-content-length": "9"}),
                status=400,
                code="IncompleteBody",
            ),
        ),
    ),
    Group(
        topic="chunk sizes",
        cases=(
            Case(
                name="small chunk",
                send=stream(same, data=BIG, chunk_bytes=8191),
                status=403,
                code="InvalidChunkSizeError",
            ),
            Case(
                name="small signed chunk",
                send=stream(same, data=BIG, chunk_bytes=8191, mode=Mode.CHUNKED),
                status=403,
                code="InvalidChunkSizeError",
            ),
            Case(
                name="long line",
                send=stream(lambda sent: b"0" * 200 + sent),
                status=400,
                code="IncompleteBody",
            ),
            Case(
                name="not hex",
                send=stream(lambda sent: b"xyz" + sent),
                status=400,
                code="IncompleteBody",
            ),
        ),
    ),
    Group(
        topic="malformed trailers",
        cases=(
            Case(
                name="malformed",
                send=stream(lambda sent: sent.replace(b"crc32:", b"crc32 "), trailer=CRC_TRAILER),
                status=400,
                code="MalformedTrailerError",
            ),
            Case(
                name="missing",
                send=stream(
                    lambda sent: sent[: sent.index(b"x-amz-checksum")] + b"\r\n",
                    trailer=CRC_TRAILER,
                ),
                status=400,
                code="MalformedTrailerError",
            ),
            Case(
                name="not announced",
                send=stream(
                    lambda sent: (
                        sent.removesuffix(b"\r\n") + b"x-amz-checksum-crc32:AAAAAA==\r\n\r\n"
                    )
                ),
                status=400,
                code="MalformedTrailerError",
            ),
            Case(
                name="another name",
                send=stream(
                    lambda sent: sent.replace(b"checksum-crc32:", b"checksum-crc32c:"),
                    trailer=CRC_TRAILER,
                ),
                status=400,
                code="MalformedTrailerError",
            ),
            Case(
                name="signed token alone",
                send=stream(same, mode=Mode.CHUNKED_TRAILER),
                status=400,
                code="MalformedTrailerError",
            ),
        ),
    ),
    Group(
        topic="absent trailer",
        cases=(Case(name="accepted", send=stream(same), status=200),),
    ),
    Group(
        topic="unexpected trailers",
        cases=(
            Case(
                name="unknown trailer",
                send=stream(same, trailer=("x-amz-checksum-crc16", "AAA=")),
                status=400,
                code="InvalidRequest",
            ),
            Case(
                name="streaming DeleteObjects",
                send=delete_many(ONE_KEY, headers={}, mode=Mode.UNSIGNED_TRAILER),
                status=400,
                code="InvalidRequest",
            ),
            Case(
                name="streaming Complete",
                send=in_upload("POST", body=b"x" * 9000, mode=Mode.UNSIGNED_TRAILER),
                status=400,
                code="InvalidRequest",
            ),
            Case(
                name="streaming configuration",
                send=signed(
                    "PUT",
                    on_bucket=True,
                    query=(("versioning", ""),),
                    body=b"x" * 9000,
                    mode=Mode.UNSIGNED_TRAILER,
                ),
                status=400,
                code="InvalidRequest",
            ),
        ),
    ),
    Group(
        topic="body digests",
        cases=(
            Case(
                name="SHA-256",
                send=lambda context: _send_other_body(context),
                status=400,
                code="XAmzContentSHA256Mismatch",
            ),
            Case(
                name="MD5 form", send=put({"content-md5": "AAAA"}), status=400, code="InvalidDigest"
            ),
            Case(name="MD5 empty", send=put({"content-md5": ""}), status=400, code="InvalidDigest"),
            Case(
                name="MD5 value",
                send=put({"content-md5": md5_base64(b"other")}),
                status=400,
                code="BadDigest",
            ),
        ),
    ),
    Group(
        topic="checksum values",
        cases=(
            Case(
                name="not base64",
                send=put({"x-amz-checksum-crc32": "!!!!"}),
                status=400,
                code="InvalidRequest",
            ),
            Case(
                name="length",
                send=put({"x-amz-checksum-crc32": "AAAA"}),
                status=400,
                code="InvalidRequest",
            ),
            Case(
                name="value",
                send=put({"x-amz-checksum-crc32": crc32_base64(b"other")}),
                status=400,
                code="BadDigest",
            ),
            Case(
                name="value in a trailer",
                send=stream(same, trailer=("x-amz-checksum-crc32", crc32_base64(b"other"))),
                status=400,
                code="BadDigest",
            ),
        ),
    ),
    Group(
        topic="checksum choice",
        cases=(
            Case(
                name="two",
                send=put(
                    {"x-amz-checksum-crc32": crc32_base64(CONTENT), "x-amz-checksum-sha1": ""}
                ),
                status=400,
                code="InvalidRequest",
            ),
            Case(
                name="header and trailer",
                send=stream(
                    same,
                    trailer=CRC_TRAILER,
                    headers={"x-amz-checksum-crc32": crc32_base64(CONTENT)},
                ),
                status=400,
                code="InvalidRequest",
            ),
            Case(
                name="unknown algorithm",
                send=put({"x-amz-checksum-md4": "AAAA"}),
                status=400,
                code="InvalidRequest",
            ),
            Case(
                name="DeleteObjects",
                send=delete_many(ONE_KEY, headers={}),
                status=400,
                code="InvalidRequest",
            ),
        ),
    ),
    Group(
        topic="malformed documents",
        cases=tuple(
            Case(name=name, send=delete_many(document), status=400, code="MalformedXML")
            for name, document in (
                ("none", b"<Delete></Delete>"),
                ("over 1,000", MANY_KEYS),
                ("empty key", b"<Delete><Object><Key></Key></Object></Delete>"),
                ("DOCTYPE", b'<!DOCTYPE x [<!ENTITY e "k">]>' + ONE_KEY),
                ("unclosed", ONE_KEY[:-3]),
                ("root", b"<Remove><Object><Key>k</Key></Object></Remove>"),
            )
        ),
    ),
    Group(
        topic="oversized documents and metadata",
        cases=(
            Case(
                name="XML",
                send=signed(
                    "PUT", on_bucket=True, headers={"content-length": "1048577"}, mode=Mode.UNSIGNED
                ),
                status=400,
                code="MaxMessageLengthExceeded",
                closes=True,
            ),
            Case(
                name="metadata",
                send=put({"x-amz-meta-a": "m" * 2048}),
                status=400,
                code="MetadataTooLarge",
            ),
        ),
    ),
    Group(
        topic="control characters in headers",
        cases=tuple(
            Case(
                name=name,
                send=raw(f"PUT /b/k HTTP/1.1\nHost: h\nx-amz-meta-a: a{character}b"),
                status=400,
                closes=True,
            )
            for name, character in (("CR", "\r"), ("NUL", "\0"))
        ),
    ),
    Group(
        topic="write conditions",
        cases=tuple(
            Case(name=name, send=put(headers), status=501, code="NotImplemented")
            for name, headers in (
                ("If-Match any", {"if-match": "*"}),
                ("If-None-Match a tag", {"if-none-match": '"x"'}),
                ("both", {"if-match": '"x"', "if-none-match": "*"}),
                ("date", {"if-unmodified-since": "Wed, 21 Oct 2015 07:28:00 GMT"}),
            )
        ),
    ),
    Group(
        topic="read conditions and ranges",
        cases=(
            Case(
                name="date",
                send=signed("GET", KEY, headers={"if-modified-since": "soon"}),
                status=200,
            ),
            Case(
                name="range form",
                send=signed("GET", KEY, headers={"range": "bytes=3-1"}),
                status=200,
            ),
            Case(
                name="range unit",
                send=signed("GET", KEY, headers={"range": "lines=1-2"}),
                status=200,
            ),
            Case(
                name="two ranges",
                send=signed("GET", KEY, headers={"range": "bytes=0-1,3-4"}),
                status=200,
            ),
            Case(
                name="unsatisfiable",
                send=signed("GET", KEY, headers={"range": "bytes=10-"}),
                status=416,
                code="InvalidRange",
            ),
            Case(
                name="with partNumber",
                send=signed(
                    "GET", KEY, query=[("partNumber", "1")], headers={"range": "bytes=0-1"}
                ),
                status=400,
                code="InvalidRequest",
            ),
        ),
    ),
    Group(
        topic="part numbers",
        cases=tuple(
            Case(
                name=text,
                send=signed("GET", KEY, query=[("partNumber", text)]),
                status=400,
                code="InvalidArgument",
            )
            for text in ("0", "10001", "x")
        ),
    ),
    Group(
        topic="version ids",
        cases=(
            Case(
                name="empty",
                send=signed("DELETE", KEY, query=[("versionId", "")]),
                status=400,
                code="InvalidArgument",
            ),
            Case(
                name="not null",
                send=signed("GET", KEY, query=[("versionId", "v1")]),
                status=400,
                code="InvalidArgument",
            ),
            Case(
                name="DELETE not ours",
                send=signed("DELETE", KEY, query=[("versionId", "v1")]),
                status=400,
                code="InvalidArgument",
            ),
            Case(
                name="DeleteObjects",
                send=delete_many(
                    b"<Delete><Object><Key>k</Key><VersionId>v1</VersionId></Object></Delete>"
                ),
                status=200,
                element="NoSuchVersion",
            ),
            Case(name="gone, read", send=gone_version("GET"), status=404, code="NoSuchVersion"),
            Case(name="gone, deleted", send=gone_version("DELETE"), status=204),
        ),
    ),
    Group(
        topic="copy sources",
        cases=tuple(
            Case(
                name=name,
                send=signed("PUT", headers={"x-amz-copy-source": source}),
                status=400,
                code="InvalidArgument",
            )
            for name, source in (
                ("no slash", "nothing"),
                ("no key", "/{b}/"),
                ("undecodable", "/{b}/%ff"),
                ("version", "/{b}/there?versionId=v1"),
            )
        ),
    ),
    Group(
        topic="copies of delete markers",
        cases=(
            Case(
                name="by version",
                send=copy_of_a_marker(by_version=True),
                status=400,
                code="InvalidRequest",
            ),
            Case(
                name="current",
                send=copy_of_a_marker(by_version=False),
                status=404,
                code="NoSuchKey",
            ),
        ),
    ),
    Group(
        topic="copy options",
        cases=(
            Case(
                name="onto itself",
                send=signed("PUT", KEY, headers={"x-amz-copy-source": "/{b}/there"}),
                status=400,
                code="InvalidRequest",
            ),
            Case(
                name="with a body",
                send=signed("PUT", headers={"x-amz-copy-source": "/{b}/there"}, body=b"body"),
                status=400,
                code="InvalidRequest",
            ),
            Case(
                name="directive",
                send=signed(
                    "PUT",
                    headers={"x-amz-copy-source": "/{b}/there", "x-amz-metadata-directive": "MOVE"},
                ),
                status=400,
                code="InvalidArgument",
            ),
            *(
                Case(
                    name=f"range {value}",
                    send=in_upload(
                        "PUT",
                        query=(("partNumber", "1"),),
                        headers={
                            "x-amz-copy-source": "/{b}/there",
                            "x-amz-copy-source-range": value,
                        },
                    ),
                    status=400,
                    code="InvalidArgument",
                )
                for value in ("bytes=1-", "0-1", "bytes=2-1", "bytes=0-999999")
            ),
        ),
    ),
    Group(
        topic="listing parameters",
        cases=tuple(
            Case(
                name=f"{name}={value}",
                send=signed("GET", on_bucket=True, query=[("list-type", "2"), (name, value)]),
                status=400,
                code="InvalidArgument",
            )
            for name, value in (
                ("max-keys", "2147483648"),
                ("max-keys", "-1"),
                ("max-keys", "ten"),
                ("encoding-type", "base64"),
                ("continuation-token", "abc"),
            )
        )
        + tuple(
            Case(
                name=f"max-parts={value}",
                send=in_upload("GET", query=(("max-parts", value),)),
                status=400,
                code="InvalidArgument",
            )
            for value in ("2147483648", "-1", "ten")
        ),
    ),
    Group(
        topic="completing uploads",
        cases=(
            Case(name="no body", send=in_upload("POST"), status=400, code="MalformedXML"),
            Case(
                name="no part",
                send=in_upload("POST", body=b"<CompleteMultipartUpload/>"),
                status=400,
                code="MalformedXML",
            ),
            Case(
                name="another root",
                send=in_upload("POST", body=b"<Complete/>"),
                status=400,
                code="MalformedXML",
            ),
            Case(
                name="missing part",
                send=in_upload("POST", body=complete_document("1", "0" * 32)),
                status=400,
                code="InvalidPart",
            ),
            Case(
                name="invalid part number",
                send=in_upload("POST", body=complete_document("one", "0" * 32)),
                status=400,
                code="MalformedXML",
            ),
            Case(
                name="another key",
                send=in_upload("PUT", key="other", query=(("partNumber", "1"),), body=b"x"),
                status=404,
                code="NoSuchUpload",
            ),
            Case(
                name="made up",
                send=signed("GET", query=(("uploadId", "made-up"),)),
                status=404,
                code="NoSuchUpload",
            ),
        ),
    ),
    Group(
        topic="object attributes",
        cases=tuple(
            Case(
                name=name,
                send=signed("GET", KEY, query=(("attributes", ""),), headers=headers),
                status=400,
                code=code,
            )
            for name, headers, code in (
                ("missing", {}, "InvalidRequest"),
                ("empty", {"x-amz-object-attributes": ""}, "InvalidRequest"),
                ("unknown", {"x-amz-object-attributes": "Color"}, "InvalidArgument"),
            )
        ),
    ),
    Group(
        topic="tags",
        cases=(
            *tuple(
                Case(
                    name=name,
                    send=signed("PUT", KEY, query=(("tagging", ""),), body=tagging_document(tags)),
                    status=400,
                    code=code,
                )
                for name, tags, code in (
                    ("eleven", [(f"k{n}", "v") for n in range(11)], "BadRequest"),
                    ("empty key", [("", "v")], "InvalidTag"),
                    ("long key", [("k" * 129, "v")], "InvalidTag"),
                    ("reserved", [("aws:k", "v")], "InvalidTag"),
                    ("character", [("k", "a{b")], "InvalidTag"),
                    ("duplicate", [("k", "1"), ("k", "2")], "InvalidTag"),
                )
            ),
            Case(
                name="header",
                send=put({"x-amz-tagging": "%zz"}),
                status=400,
                code="InvalidArgument",
            ),
        ),
    ),
    Group(
        topic="ACL, storage class and encryption",
        cases=(
            Case(name="ACL", send=put({"x-amz-acl": "secret"}), status=400, code="InvalidArgument"),
            Case(
                name="storage class",
                send=put({"x-amz-storage-class": "GLACIER"}),
                status=400,
                code="InvalidStorageClass",
            ),
            Case(
                name="DSSE-KMS",
                send=put({"x-amz-server-side-encryption": "aws:kms:dsse"}),
                status=501,
                code="NotImplemented",
            ),
        ),
    ),
    Group(
        topic="status elements",
        cases=tuple(
            Case(
                name=f"versioning: {name}",
                send=signed(
                    "PUT",
                    on_bucket=True,
                    query=(("versioning", ""),),
                    body=f"<VersioningConfiguration>{status}</VersioningConfiguration>".encode(),
                ),
                status=400,
                code="MalformedXML",
            )
            for name, status in (("unknown", "<Status>On</Status>"), ("none", ""))
        )
        + tuple(
            _lifecycle(name, f"<Filter/>{status}{_DAYS}", code="MalformedXML")
            for name, status in (("unknown", "<Status>On</Status>"), ("none", ""))
        )
        + tuple(
            Case(
                name=f"lock: {name}",
                send=signed("PUT", KEY, query=((selector, ""),), body=document.encode()),
                status=400,
                code="MalformedXML",
            )
            for name, selector, document in (
                ("unknown", "legal-hold", "<LegalHold><Status>On</Status></LegalHold>"),
                ("none", "legal-hold", "<LegalHold/>"),
                ("mode", "retention", "<Retention><Mode>GOVERNANCE</Mode></Retention>"),
            )
        ),
    ),
    Group(
        topic="lifecycle rules",
        cases=tuple(
            _lifecycle(name, *rules)
            for name, rules in (
                ("same id", [f"<ID>a</ID>{_ON}{_DAYS}"] * 2),
                ("long id", [f"<ID>{'a' * 256}</ID>{_ON}{_DAYS}"]),
                ("days", [f"{_ON}<Expiration><Days>0</Days></Expiration>"]),
                ("date", [f"{_ON}<Expiration><Date>2027-01-01T01:00:00Z</Date></Expiration>"]),
            )
        ),
    ),
    Group(
        topic="CORS rules",
        cases=tuple(
            Case(
                name=name,
                send=signed(
                    "PUT",
                    on_bucket=True,
                    query=(("cors", ""),),
                    body=(
                        f"<CORSConfiguration><CORSRule>{rule}</CORSRule></CORSConfiguration>"
                    ).encode(),
                ),
                status=400,
                code=code,
            )
            for name, rule, code in (
                ("method", f"{_ANY}<AllowedMethod>PATCH</AllowedMethod>", "InvalidRequest"),
                ("two *", f"<AllowedOrigin>*.*</AllowedOrigin>{_GET}", "InvalidRequest"),
                ("no origin", _GET, "MalformedXML"),
                ("no method", _ANY, "MalformedXML"),
            )
        ),
    ),
    Group(
        topic="policies",
        cases=(
            _policy("not JSON", "{"),
            _policy("no { first", "[]"),
            _policy("version", f'{{"Version": "2026-01-01", "Statement": [{_STATEMENT}]}}'),
            *(
                _policy(name, f'{{"Statement": [{_STATEMENT.replace(good, bad)}]}}')
                for name, good, bad in (
                    ("effect", "Allow", "Maybe"),
                    ("action", "s3:GetObject", "s3:GetObjekt"),
                    ("resource", "arn:aws:s3:::{b}", "arn:aws:s3:::another"),
                    ("principal", '"*"', '{"AWS": "000000000000"}'),
                    ("condition", "{}", '{"StringEquals": {"aws:Weather": "fine"}}'),
                )
            ),
            _policy("over 20 KiB", '{"Id": "%s"}' % ("x" * 20_480), code="PolicyTooLarge"),
        ),
    ),
    Group(
        topic="lock headers",
        cases=(
            *(
                Case(
                    name=name,
                    send=put(headers | {"Content-MD5": md5_base64(CONTENT)}),
                    status=400,
                    code=code,
                )
                for name, headers, code in (
                    ("mode", _lock(mode="FOREVER"), "InvalidArgument"),
                    ("hold", {"x-amz-object-lock-legal-hold": "on"}, "InvalidArgument"),
                    ("past", _lock("2020-01-01T00:00:00Z"), "InvalidArgument"),
                    ("no date", {"x-amz-object-lock-mode": "GOVERNANCE"}, "InvalidArgument"),
                    ("no lock", _lock(), "InvalidRequest"),
                )
            ),
            Case(
                name="bypass",
                send=signed("DELETE", headers={"x-amz-bypass-governance-retention": "true"}),
                status=400,
                code="InvalidArgument",
            ),
        ),
    ),
    Group(
        topic="preflights and expected owner",
        cases=(
            Case(
                name="no Origin",
                send=raw("OPTIONS /b/k HTTP/1.1\nHost: h"),
                status=400,
                code="BadRequest",
            ),
            Case(
                name="no rule",
                send=raw(
                    "OPTIONS /b/k HTTP/1.1\nHost: h\nOrigin: http://a\n"
                    "Access-Control-Request-Method: GET"
                ),
                status=403,
                code="AccessForbidden",
            ),
            Case(
                name="owner",
                send=signed("GET", KEY, headers={"x-amz-expected-bucket-owner": "1" * 64}),
                status=403,
                code="AccessDenied",
            ),
        ),
    ),
)


def _send_other_body(context: Context) -> RawResponse:
    head, sent = context.client.build("PUT", context.url(), body=CONTENT)
    context.client.send(head + sent[::-1])
    return context.client.receive()
