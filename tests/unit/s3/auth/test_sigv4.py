"""Tests SigV4 verification against botocore's signer."""

import hashlib
from copy import replace
from typing import Any

import pytest

from sos.s3.auth.sigv4 import (
    Anonymous,
    Claim,
    PayloadMode,
    Verified,
    parse_authorization,
    parse_payload,
    verify,
)
from sos.s3.errors import S3Error, SignatureDoesNotMatch
from sos.s3.http.head import RequestHead
from sos.shared.signing_keys import SigningKeys
from tests.support.s3.requests import (
    ACCESS_KEY,
    EMPTY_SHA256,
    HOST,
    REGION,
    SECRET_KEY,
    make_head,
    now_ms,
    refusal,
    sent_head,
    sign,
)

URL = f"http://{HOST}"


def claim_of(head: RequestHead, at_ms: int | None = None) -> Claim:
    claim = parse_authorization(head, region=REGION, now_ms=at_ms or now_ms())
    assert isinstance(claim, Claim)
    return claim


def authenticate(head: RequestHead, secret: str = SECRET_KEY) -> Verified:
    return verify(claim_of(head), secret, head, SigningKeys())


def change(head: RequestHead, **headers: str | None) -> RequestHead:
    """Return ``head`` with headers set, or removed by None. Underscores stand for dashes."""
    new = dict(head.headers)
    for name, value in headers.items():
        if value is None:
            new.pop(name.replace("_", "-"), None)
        else:
            new[name.replace("_", "-")] = value
    return replace(head, headers=new)


ODD_PATHS = [
    "/",
    "/b",
    "/b/",
    "/b/k",
    "/b//k",
    "/b/a/../b/./c",
    "/b/%20blank%20",
    "/b/a%2Fb",
    "/b/a%252Fb",
    "/b/a+b",
    "/b/%2B",
    "/b/!'()*",
    "/b/%21%27%28%29%2A",
    "/b/~tilde-_.",
    "/b/%E2%9C%93",
    "/b/%00%01%0A",
    "/b/a=b&c;d,e:f@g$h",
    "/b/%e2%9c%93",
]
ODD_QUERIES = [
    "",
    "acl",
    "acl=",
    "list-type=2&prefix=a%2Fb&delimiter=%2F",
    "prefix=%20x%2By",
    "a=2&a=1&a=",
    "b=1&a=2&B=3&a-b=4",
    "x=%21%27%28%29%2A~-_.",
    "k=%E2%9C%93&%E2%9C%93=v",
    "continuation-token=ab%3D%3D",
]
ODD_HEADERS: list[dict[str, str]] = [
    {},
    {"Content-Type": "text/plain; charset=utf-8"},
    {"x-amz-meta-a": "  two  inner   blanks  "},
    {"x-amz-meta-Mixed-Case": "V", "x-amz-acl": "private"},
    {"x-amz-meta-empty": ""},
    {"x-amz-meta-comma": "a,b , c"},
    {"Range": "bytes=0-1", "If-Match": '"x"', "Cache-Control": "no-cache"},
]


@pytest.mark.parametrize("path", ODD_PATHS)
@pytest.mark.parametrize("query", ["", "prefix=a%2Fb&x"])
def test_header_signature_of_odd_paths(path: str, query: str) -> None:
    """Any key that a client can sign verifies, because the path is used as sent."""
    head = sign("GET", f"{URL}{path}" + (f"?{query}" if query else ""))
    assert authenticate(head).access_key == ACCESS_KEY


@pytest.mark.parametrize("query", ODD_QUERIES)
def test_header_signature_of_odd_queries(query: str) -> None:
    """Every query parameter is signed, re-encoded and sorted."""
    assert authenticate(sign("GET", f"{URL}/b?{query}")).access_key == ACCESS_KEY


@pytest.mark.parametrize("headers", ODD_HEADERS)
@pytest.mark.parametrize("expires", [None, 600])
def test_signature_of_odd_headers(headers: dict[str, str], expires: int | None) -> None:
    """Header values are trimmed and folded in the same way as by the signer."""
    assert (
        authenticate(sign("PUT", f"{URL}/b/k", headers, expires=expires)).access_key == ACCESS_KEY
    )


@pytest.mark.parametrize("path", ODD_PATHS)
def test_presigned_signature_of_odd_paths(path: str) -> None:
    """Presigned URLs follow the same canonical path."""
    verified = authenticate(sign("GET", f"{URL}{path}", expires=60))
    assert verified.presigned
    assert verified.payload.mode is PayloadMode.UNSIGNED


@pytest.mark.parametrize("query", ODD_QUERIES)
def test_presigned_signature_of_odd_queries(query: str) -> None:
    """Custom parameters of a presigned URL are signed with it."""
    assert authenticate(sign("GET", f"{URL}/b?{query}", expires=60)).presigned


def sign_by_hand(
    canonical_path: str,
    sent_path: str,
    headers: list[tuple[bytes, bytes]],
    canonical_headers: str,
    query: str = "",
    later_headers: str = "",
) -> RequestHead:
    """Build a GET whose signature covers the given canonical path and headers."""
    stamp = "20261125T000000Z"
    names = sorted({name.decode() for name, _ in headers} | {"x-amz-date"})
    canonical = "\n".join(
        [
            "GET",
            canonical_path,
            query,
            canonical_headers + f"x-amz-date:{stamp}\n" + later_headers,
            ";".join(names),
        ]
    )
    canonical += f"\n{EMPTY_SHA256}"
    scope = f"20261125/{REGION}/s3/aws4_request"
    digest = hashlib.sha256(canonical.encode("utf-8", "surrogateescape")).hexdigest()
    key = SigningKeys().derive(SECRET_KEY, "20261125", REGION)
    text = f"AWS4-HMAC-SHA256\n{stamp}\n{scope}\n{digest}"
    signature = key.sign(text)
    authorization = (
        f"AWS4-HMAC-SHA256 Credential={ACCESS_KEY}/{scope},SignedHeaders={';'.join(names)},"
        f"Signature={signature}"
    )
    pairs = [
        *headers,
        (b"x-amz-date", stamp.encode()),
        (b"x-amz-content-sha256", EMPTY_SHA256.encode()),
        (b"authorization", authorization.encode()),
    ]
    return sent_head("GET", sent_path, pairs)


MIDNIGHT_MS = 1_795_564_800_000  # 2026-11-25T00:00:00Z


@pytest.mark.parametrize(
    ("sent", "signed"),
    [
        ("/b/a!b'(c)*", "/b/a%21b%27%28c%29%2A"),
        ("/b/a%21b", "/b/a%21b"),
        ("/b/a+b", "/b/a%2Bb"),
        ("/b/a=b", "/b/a%3Db"),
    ],
)
def test_second_canonical_path(sent: str, signed: str) -> None:
    """The JavaScript SDK and DuckDB sign a stricter encoding than they send."""
    head = sign_by_hand(signed, sent, [(b"host", b"h")], "host:h\n")
    claim = claim_of(head, MIDNIGHT_MS)
    assert verify(claim, SECRET_KEY, head, SigningKeys()).access_key == ACCESS_KEY


@pytest.mark.parametrize(
    ("raw", "signed"),
    [
        (b"caf\xc3\xa9", "café"),  # UTF-8 sent and signed
        (b"caf\xe9", "café"),  # Latin-1 sent, UTF-8 signed
        (b"caf\xc3\xa9", "cafÃ©"),  # Latin-1 sent (of mojibake), UTF-8 of it signed
        (b"a  b\tc", "a b c"),
        ("\xa0a \u202f b\u3000".encode(), "a b"),  # botocore and minio-go
        ("\xa0a  \u202fb\u3000".encode(), "a \u202fb"),  # the AWS SDK for Go
        ("\xa0a  \u202fb\u3000".encode(), "\xa0a \u202fb\u3000"),  # awscrt
        (b"a\xa0\x85b", "a b"),  # Python's http.client sends Latin-1.
        (b"a\xa0\x85b", "a \x85b"),  # So does Node.js, and U+0085 is no space in JavaScript.
        (b"voil\xc3\xa0 x", "voilÃ x"),  # the same with mojibake
        (b"\xff\xe2\x80\xafa", "\udcff a"),  # Go keeps bytes that are not UTF-8.
    ],
)
def test_header_values_beyond_ascii(raw: bytes, signed: str) -> None:
    """A value verifies whether the client signs the bytes that it sends or their UTF-8 form."""
    for name in ("x-amz-meta-a", "x-other"):
        assert verify_value(name, raw, signed)


def verify_value(name: str, raw: bytes, signed: str) -> Verified:
    headers = [(b"host", b"h"), (name.encode(), raw)]
    head = sign_by_hand("/b", "/b", headers, "host:h\n", later_headers=f"{name}:{signed}\n")
    return verify(claim_of(head, MIDNIGHT_MS), SECRET_KEY, head, SigningKeys())


@pytest.mark.parametrize(
    ("sent", "signed"), [("a\xa0b", "ab"), ("a\u200bb", "a b"), ("a\ufeff", "a"), ("é b", "e b")]
)
def test_only_spaces_may_differ_from_the_signed_value(sent: str, signed: str) -> None:
    with pytest.raises(SignatureDoesNotMatch):
        verify_value("x-other", sent.encode(), signed)


def test_listed_header_that_is_absent_has_an_empty_value() -> None:
    """A proxy may have removed a signed header. As on AWS, it counts as empty."""
    headers = [(b"host", b"h"), (b"connection", b"")]
    head = sign_by_hand("/b", "/b", headers, "connection:\nhost:h\n")
    head = change(head, connection=None)
    assert verify(claim_of(head, MIDNIGHT_MS), SECRET_KEY, head, SigningKeys())


@pytest.mark.parametrize("signed", ["a=1&e=1&e=2", "a=1&e=2&e=1"])
def test_repeated_parameters_are_signed_sorted_or_as_sent(signed: str) -> None:
    """MinIO's Go client sorts the parameters by name only."""
    head = sign_by_hand("/b", "/b?e=2&a=1&e=1", [(b"host", b"h")], "host:h\n", signed)
    assert verify(claim_of(head, MIDNIGHT_MS), SECRET_KEY, head, SigningKeys())


def test_repeated_headers_are_joined_with_commas() -> None:
    """Repeats are one line of the canonical request (SigV4)."""
    headers = [(b"host", b"h"), (b"x-amz-aa", b"1"), (b"x-amz-aa", b" 2 ")]
    head = sign_by_hand("/b", "/b", headers, "host:h\nx-amz-aa:1,2\n")
    assert verify(claim_of(head, MIDNIGHT_MS), SECRET_KEY, head, SigningKeys())


def test_date_header_stands_in_for_x_amz_date() -> None:
    """``Date`` is used if ``x-amz-date`` is missing."""
    head = sign("GET", f"{URL}/b")
    stamp = "Wed, 25 Nov 2026 00:00:00 GMT"
    dated = change(head, x_amz_date=None, date=stamp)
    dated.headers["authorization"] = dated.headers["authorization"].replace(
        head.headers["x-amz-date"][:8], "20261125"
    )
    assert claim_of(dated, MIDNIGHT_MS).timestamp == "20261125T000000Z"


@pytest.mark.parametrize("expires", [None, 60])
@pytest.mark.parametrize(
    "tamper",
    [
        lambda head: replace(head, method="DELETE"),
        lambda head: replace(head, path="/b/other"),
        lambda head: change(head, host="elsewhere"),
        lambda head: replace(head, query=(*head.query, ("acl", ""))),
        lambda head: change(head, content_type="text/html"),
    ],
)
def test_any_change_breaks_the_signature(expires: int | None, tamper: Any) -> None:
    """The signature covers the method, path, query, host and signed headers."""
    head = sign("PUT", f"{URL}/b/k", {"Content-Type": "text/plain"}, expires=expires)
    error = refusal(authenticate, tamper(head))
    assert (error.status, error.code) == (403, "SignatureDoesNotMatch")
    names = [name for name, _ in error.fields]
    assert names == [
        *("AWSAccessKeyId", "StringToSign", "SignatureProvided"),
        *("StringToSignBytes", "CanonicalRequest", "CanonicalRequestBytes"),
    ]


def test_wrong_or_empty_secret() -> None:
    """Neither a wrong secret nor an empty one verifies."""
    head = sign("GET", f"{URL}/b")
    assert refusal(authenticate, head, "other").code == "SignatureDoesNotMatch"
    assert refusal(authenticate, head, "").code == "InvalidAccessKeyId"


def test_no_error_carries_the_secret() -> None:
    """The secret appears neither in an error's fields nor in its text."""
    head = sign("GET", f"{URL}/b")
    error = refusal(authenticate, replace(head, path="/c"))
    assert SECRET_KEY not in repr(error.fields) + str(error)


@pytest.mark.parametrize("expires", [None, 60])
@pytest.mark.parametrize(
    "name", ["x-amz-copy-source", "x-amz-acl", "x-amz-meta-a", "x-amz-decoded-content-length"]
)
def test_unsigned_amz_headers_are_refused(name: str, expires: int | None) -> None:
    """P20: nobody can add ``x-amz-copy-source`` to another user's presigned PUT."""
    head = sign("PUT", f"{URL}/b/k", expires=expires)
    head.headers[name] = "v"
    error = refusal(authenticate, head)
    assert (error.status, error.code) == (403, "AccessDenied")
    assert error.fields == (("HeadersNotSigned", name),)


def test_headers_that_may_stay_unsigned() -> None:
    """Proxies may add any header outside ``x-amz-*``, including ``x-amzn-*``.

    The payload hash need not be listed, because the canonical request always contains it.
    """
    head = sign("GET", f"{URL}/b/k", expires=60)
    assert authenticate(change(head, x_amzn_trace_id="1", range="bytes=0-1", x_forwarded_for="::1"))
    # Does not list x-amz-content-sha256.
    head = sign_by_hand("/b", "/b", [(b"host", b"h")], "host:h\n")
    assert verify(claim_of(head, MIDNIGHT_MS), SECRET_KEY, head, SigningKeys())


def test_host_must_be_signed() -> None:
    """A signature that omits the host would be valid for any host."""
    head = sign("GET", f"{URL}/b")
    authorization = head.headers["authorization"].replace("SignedHeaders=host;", "SignedHeaders=")
    error = refusal(authenticate, change(head, authorization=authorization))
    assert error.fields == (("HeadersNotSigned", "host"),)


# --- payload modes --------------------------------------------------------------------------------
@pytest.mark.parametrize(
    ("text", "mode"),
    [
        (EMPTY_SHA256, PayloadMode.SIGNED),
        (EMPTY_SHA256.upper(), PayloadMode.SIGNED),
        ("UNSIGNED-PAYLOAD", PayloadMode.UNSIGNED),
        ("STREAMING-AWS4-HMAC-SHA256-PAYLOAD", PayloadMode.CHUNKED_SIGNED),
        ("STREAMING-AWS4-HMAC-SHA256-PAYLOAD-TRAILER", PayloadMode.CHUNKED_SIGNED_TRAILER),
        ("STREAMING-UNSIGNED-PAYLOAD-TRAILER", PayloadMode.CHUNKED_UNSIGNED_TRAILER),
    ],
)
def test_payload_modes(text: str, mode: PayloadMode) -> None:
    """Each payload mode verifies and is reported to the caller."""
    payload = authenticate(sign("PUT", f"{URL}/b/k", payload=text)).payload
    assert payload.mode is mode
    assert payload.is_chunked == text.startswith("STREAMING")
    assert payload.sha256 == (bytes.fromhex(EMPTY_SHA256) if mode is PayloadMode.SIGNED else None)


@pytest.mark.parametrize(
    "text",
    ["", "x", EMPTY_SHA256[:-1], "STREAMING-AWS4-ECDSA-P256-SHA256-PAYLOAD", "unsigned-payload"],
)
def test_unknown_payload_mode(text: str) -> None:
    """An unknown mode is a 400 InvalidArgument."""
    error = refusal(parse_payload, text)
    assert (error.status, error.code) == (400, "InvalidArgument")
    assert error.fields[0] == ("ArgumentName", "x-amz-content-sha256")


def test_presigned_payload_counts_only_if_signed() -> None:
    """An unsigned ``x-amz-content-sha256`` header on a presigned request is ignored."""
    head = change(sign("PUT", f"{URL}/b/k", expires=60), x_amz_content_sha256=EMPTY_SHA256)
    assert authenticate(head).payload.mode is PayloadMode.UNSIGNED


# --- authentication failures ----------------------------------------------------------------------
def header_head(**changes: str | None) -> RequestHead:
    return change(sign("GET", f"{URL}/b/k"), **changes)


SIGNED_DAY = "DAY"  # replaced by the signing date, so that tests can run across midnight


def with_authorization(old: str, new: str) -> RequestHead:
    head = header_head()
    old = old.replace(SIGNED_DAY, head.headers["x-amz-date"][:8])
    return change(head, authorization=head.headers["authorization"].replace(old, new))


def with_parameter(name: str, value: str | None) -> RequestHead:
    head = sign("GET", f"{URL}/b/k", expires=60)
    if value is not None:
        value = value.replace(SIGNED_DAY, head.params["X-Amz-Date"][:8])
    query = tuple((n, v if n != name or value is None else value) for n, v in head.query)
    if value is None:
        query = tuple(pair for pair in query if pair[0] != name)
    return replace(head, query=query, params=dict(query))


HEADER_FAILURES: list[tuple[str, Any, int, str]] = [
    ("unknown scheme", lambda: header_head(authorization="Bearer x"), 400, "InvalidArgument"),
    (
        "SigV4A",
        lambda: header_head(authorization="AWS4-ECDSA-P256-SHA256 Credential=x"),
        400,
        "InvalidRequest",
    ),
    (
        "Credential missing",
        lambda: with_authorization("Credential=", "Cred="),
        400,
        "AuthorizationHeaderMalformed",
    ),
    (
        "SignedHeaders missing",
        lambda: with_authorization("SignedHeaders=", "S="),
        400,
        "AuthorizationHeaderMalformed",
    ),
    (
        "Signature missing",
        lambda: with_authorization("Signature=", "S="),
        400,
        "AuthorizationHeaderMalformed",
    ),
    (
        "scope too short",
        lambda: with_authorization("/aws4_request", ""),
        400,
        "AuthorizationHeaderMalformed",
    ),
    ("service", lambda: with_authorization("/s3/", "/sts/"), 400, "AuthorizationHeaderMalformed"),
    (
        "terminator",
        lambda: with_authorization("/aws4_request", "/aws5_request"),
        400,
        "AuthorizationHeaderMalformed",
    ),
    (
        "scope date format",
        lambda: with_authorization(f"/{SIGNED_DAY}/", "/2026-11-25/"),
        400,
        "AuthorizationHeaderMalformed",
    ),
    (
        "scope date differs",
        lambda: with_authorization(f"/{SIGNED_DAY}/", "/20200101/"),
        400,
        "AuthorizationHeaderMalformed",
    ),
    (
        "region",
        lambda: with_authorization("/us-east-1/", "/eu-west-1/"),
        400,
        "AuthorizationHeaderMalformed",
    ),
    ("no date", lambda: header_head(x_amz_date=None), 403, "AccessDenied"),
    ("date unreadable", lambda: header_head(x_amz_date="yesterday"), 403, "AccessDenied"),
    ("payload missing", lambda: header_head(x_amz_content_sha256=None), 400, "InvalidRequest"),
    ("payload unknown", lambda: header_head(x_amz_content_sha256="x"), 400, "InvalidArgument"),
]


@pytest.mark.parametrize(
    ("make", "status", "code"),
    [row[1:] for row in HEADER_FAILURES],
    ids=[r[0] for r in HEADER_FAILURES],
)
def test_header_failures(make: Any, status: int, code: str) -> None:
    """Each defect in a header signature has AWS's status and error code."""
    error = refusal(claim_of, make())
    assert (error.status, error.code) == (status, code)


QUERY_FAILURES: list[tuple[str, str, str | None]] = [
    *[
        (f"{name} missing", name, None)
        for name in (
            *("X-Amz-Algorithm", "X-Amz-Credential", "X-Amz-Date"),
            *("X-Amz-Expires", "X-Amz-SignedHeaders", "X-Amz-Signature"),
        )
    ],
    ("algorithm", "X-Amz-Algorithm", "AWS4-HMAC-SHA1"),
    ("credential", "X-Amz-Credential", "AKID/20261125"),
    ("region", "X-Amz-Credential", f"AKID/{SIGNED_DAY}/eu-west-1/s3/aws4_request"),
    ("service", "X-Amz-Credential", f"AKID/{SIGNED_DAY}/us-east-1/ec2/aws4_request"),
    ("date", "X-Amz-Date", "20261125"),
    ("date differs", "X-Amz-Date", "20200101T000000Z"),
    ("expires text", "X-Amz-Expires", "soon"),
    ("expires negative", "X-Amz-Expires", "-1"),
    ("expires over a week", "X-Amz-Expires", "604801"),
]


@pytest.mark.parametrize(
    ("name", "value"), [row[1:] for row in QUERY_FAILURES], ids=[row[0] for row in QUERY_FAILURES]
)
def test_query_failures(name: str, value: str | None) -> None:
    """A missing or malformed parameter is a 400 AuthorizationQueryParametersError."""
    error = refusal(claim_of, with_parameter(name, value))
    assert (error.status, error.code) == (400, "AuthorizationQueryParametersError")


def test_wrong_region_names_the_right_one() -> None:
    """SDKs retry with the region that the error names."""
    header = refusal(claim_of, with_authorization("/us-east-1/", "/eu-west-1/"))
    query = refusal(
        claim_of,
        with_parameter("X-Amz-Credential", f"AKID/{SIGNED_DAY}/eu-west-1/s3/aws4_request"),
    )
    assert header.fields == query.fields == (("Region", REGION),)


def test_clock_off_by_more_than_fifteen_minutes() -> None:
    """A header signature allows 15 minutes of skew either way. The error shows both times."""
    head = sign("GET", f"{URL}/b")
    sent_ms = now_ms() // 1000 * 1000
    for skew_s in (-890, 890):
        assert claim_of(head, sent_ms + skew_s * 1000)
    for skew_s in (-910, 910):
        error = refusal(claim_of, head, sent_ms + skew_s * 1000)
        assert (error.status, error.code) == (403, "RequestTimeTooSkewed")
        assert [name for name, _ in error.fields] == [
            *("RequestTime", "ServerTime", "MaxAllowedSkewMilliseconds")
        ]
        assert error.fields[2][1] == "900000"


@pytest.mark.parametrize(
    ("expires", "after_s", "message"),
    [
        (60, 0, ""),
        (60, 55, ""),
        (60, 61, "Request has expired"),
        (0, 0, "Request has expired"),
        (604_800, 604_000, ""),
        (60, -890, ""),
        (60, -910, "Request is not yet valid"),
    ],
)
def test_presigned_lifetime(expires: int, after_s: int, message: str) -> None:
    """A URL is valid from Date - 15 min until just before Date + Expires. Expires=0 never is."""
    head = sign("GET", f"{URL}/b/k", expires=expires)
    start_ms = now_ms() // 1000 * 1000
    if not message:
        assert claim_of(head, start_ms + after_s * 1000)
        return
    error = refusal(claim_of, head, start_ms + after_s * 1000)
    assert (error.status, error.code, error.message) == (403, "AccessDenied", message)
    assert [name for name, _ in error.fields] == ["X-Amz-Expires", "Expires", "ServerTime"]


def test_two_mechanisms_at_once() -> None:
    """A signature in both the header and the query is a 400 InvalidArgument."""
    head = sign("GET", f"{URL}/b/k", expires=60)
    error = refusal(claim_of, change(head, authorization="AWS4-HMAC-SHA256 Credential=x"))
    assert (error.status, error.code) == (400, "InvalidArgument")
    assert error.message.startswith("Only one auth mechanism allowed")


def test_anonymous() -> None:
    """A request without credentials is anonymous, and may not use signed chunks."""
    assert parse_authorization(make_head("GET", "/b"), region=REGION, now_ms=0) == Anonymous()
    head = make_head("PUT", "/b/k", {"x-amz-content-sha256": "STREAMING-AWS4-HMAC-SHA256-PAYLOAD"})
    assert refusal(parse_authorization, head, region=REGION, now_ms=0).code == "InvalidRequest"


def test_order_of_failures() -> None:
    """The order is syntax, region and service, date, unsigned headers, and then the signature."""
    head = sign("GET", f"{URL}/b", secret="wrong")
    head.headers["x-amz-acl"] = "private"
    assert refusal(authenticate, head).fields == (("HeadersNotSigned", "x-amz-acl"),)
    head.headers["x-amz-date"] = "20200101T000000Z"
    assert refusal(authenticate, head).code == "AuthorizationHeaderMalformed"
    text = head.headers["authorization"].replace("us-east-1", "mars")
    assert refusal(authenticate, change(head, authorization=text)).fields == (("Region", REGION),)


def test_signing_key_cache_is_bounded(monkeypatch: pytest.MonkeyPatch) -> None:
    """Many access keys cannot grow the cache, and an evicted key is derived again."""
    monkeypatch.setattr("sos.shared.signing_keys.SIGNING_KEYS_MAX", 4)
    keys = SigningKeys()
    first = keys.derive("s", "20261125", REGION)
    for number in range(20):
        keys.derive(f"s{number}", "20261125", REGION)
    assert len(keys._keys) <= 4
    assert keys.derive("s", "20261125", REGION).sign("text") == first.sign("text")


def test_errors_of_hostile_headers() -> None:
    """A malformed header causes an S3 error, and no other exception."""
    for text in ("AWS4-HMAC-SHA256", "AWS4-HMAC-SHA256 ", "AWS4-HMAC-SHA256 =,=,", "\u00e9", ","):
        assert isinstance(refusal(claim_of, header_head(authorization=text)), S3Error)
    head = header_head()
    text = head.headers["authorization"].rpartition("=")[0] + "=é"
    assert refusal(authenticate, change(head, authorization=text)).code == "SignatureDoesNotMatch"
