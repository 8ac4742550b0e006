"""The S3 client of tools and commands against a scripted server."""

import asyncio
import gzip
import ssl
from contextlib import asynccontextmanager
from functools import partial

import pytest

from sos.base.errors import StartRefused
from sos.tools.transfer.direct_transport import DirectTransport
from sos.tools.transfer.pooled_transport import PooledTransport
from sos.tools.transfer.s3_client import RetryPolicy, S3Client
from sos.tools.transfer.s3_replies import (
    CredentialsExpired,
    S3ClientError,
    S3Refused,
    S3Unreachable,
)
from sos.tools.transfer.s3_settings import settings_from_environment
from tests.support.s3.tls import make_signed_certificate

KEYS = {"AWS_ACCESS_KEY_ID": "access", "AWS_SECRET_ACCESS_KEY": "secret"}
QUICK = RetryPolicy(attempts=4, first_pause_s=0.001)
STALL = object()


def reply(status, body=b"", *headers, length=None):
    lines = [b"HTTP/1.1 %d X" % status, b"Connection: close", *headers]
    lines.append(b"Content-Length: %d" % (len(body) if length is None else length))
    return b"\r\n".join(lines) + b"\r\n\r\n" + body


def error(status, code, more=""):
    return reply(status, f"<Error><Code>{code}</Code>{more}</Error>".encode())


@pytest.fixture(autouse=True, params=[DirectTransport, PooledTransport])
def _with_each_transport(request, monkeypatch):
    make_settings = partial(settings_from_environment, transport=request.param)
    monkeypatch.setitem(globals(), "settings_from_environment", make_settings)


@asynccontextmanager
async def scripted(*replies, environ=None, tls=None, retry=QUICK):
    """Yield a client of a server that sends ``replies`` in order, and the heads it received."""
    heads, script, finished = [], iter(replies), asyncio.Event()

    async def serve(reader, writer):
        try:
            heads.append((await reader.readuntil(b"\r\n\r\n")).decode().lower())
            answer = next(script)
            if answer is STALL:
                await finished.wait()
            else:
                writer.write(answer)
        finally:
            writer.close()

    async with await asyncio.start_server(serve, "127.0.0.1", 0, ssl=tls) as server:
        url = f"http{'s' if tls else ''}://127.0.0.1:{server.sockets[0].getsockname()[1]}"
        async with S3Client(settings_from_environment(url, KEYS | (environ or {})), retry) as s3:
            try:
                yield s3, heads
            finally:
                finished.set()


def get(*replies, key="k", **options):
    async def run():
        async with scripted(*replies, **options) as (s3, heads):
            return await s3.request("GET", "b", key), heads

    return asyncio.run(run())


def download(*replies, **options):
    async def run():
        async with scripted(*replies) as (s3, heads), s3.download("b", "k", **options) as got:
            return b"".join([chunk async for chunk in got.chunks]), heads

    return asyncio.run(run())


def test_key_is_sent_without_normalisation():
    _, heads = get(reply(200), key="/a/../b//./c +%?#é")
    assert heads[0].startswith("get /b//a/../b//./c%20%2b%25%3f%23%c3%a9 http/1.1")


def test_body_and_header_bytes_are_not_decoded():
    packed = gzip.compress(b"text")
    got, _ = get(reply(200, packed, b"Content-Encoding: gzip", b"X-Amz-Meta-Name: \xe9\xff"))
    assert got.body == packed
    assert (b"X-Amz-Meta-Name", b"\xe9\xff") in got.raw_headers


def test_download_accepts_gzip_so_that_the_store_does_not_decompress():
    packed = gzip.compress(b"text")
    body, heads = download(reply(200, packed, b"Content-Encoding: gzip"), stored_bytes=len(packed))
    assert body == packed
    assert "accept-encoding: gzip" in heads[0]


@pytest.mark.parametrize(("etag", "size"), [(b'W/"e"', None), (b'"e-gzip"', None), (b'"e"', 4)])
def test_body_that_a_proxy_compressed_is_read_again(etag, size):
    compressed = reply(200, gzip.compress(b"text"), b"Content-Encoding: gzip", b"ETag: " + etag)
    body, heads = download(compressed, reply(200, b"text"), stored_bytes=size)
    assert body == b"text"
    assert "accept-encoding: identity" in heads[1]


def test_expired_token_is_not_an_error_of_one_request():
    with pytest.raises(CredentialsExpired, match="AWS_SESSION_TOKEN") as raised:
        get(error(400, "ExpiredToken"), environ={"AWS_SESSION_TOKEN": "token"})
    assert not isinstance(raised.value, S3ClientError)


def test_throttling_and_cut_replies_are_retried():
    got, _ = get(error(503, "SlowDown"), reply(429), reply(200, b"a", length=2), reply(200, b"ab"))
    assert got.body == b"ab"


def test_error_after_the_status_200_is_not_a_success():
    async def put(*replies):
        async with scripted(*replies) as (s3, heads):
            await s3.request("PUT", "b", "k")
            return len(heads)

    assert asyncio.run(put(error(200, "InternalError"), reply(522), reply(200))) == 3
    with pytest.raises(S3Refused, match="AccessDenied"):
        asyncio.run(put(error(200, "AccessDenied")))
    assert b"stored text" in get(error(200, "stored text"))[0].body


@pytest.mark.parametrize(
    ("method", "expiry"),
    [
        ("GET", [error(400, "ExpiredToken")]),
        ("GET", [error(403, "InvalidAccessKeyId")]),
        ("HEAD", [reply(400), error(400, "ExpiredToken"), reply(200)]),
    ],
)
def test_expired_keys_are_read_again_from_the_profile(tmp_path, method, expiry):
    path = tmp_path / "credentials"
    text = "[default]\naws_access_key_id=a\naws_secret_access_key=s\naws_session_token="
    path.write_text(text + "old")
    environ = {"AWS_ACCESS_KEY_ID": "", "AWS_SHARED_CREDENTIALS_FILE": str(path)}

    async def run():
        async with scripted(reply(200), *expiry, reply(200), *expiry, environ=environ) as (
            s3,
            heads,
        ):
            await s3.request(method, "b", "k")
            path.write_text(text + "new")
            await s3.request(method, "b", "k")
            assert "x-amz-security-token: new" in heads[-1]
            with pytest.raises(CredentialsExpired, match="profile 'default'"):
                await s3.request(method, "b", "k")

    asyncio.run(run())


def test_retries_end():
    with pytest.raises(S3Refused, match="503 SlowDown"):
        get(*[error(503, "SlowDown")] * QUICK.attempts)


@pytest.mark.parametrize(
    ("status", "code"), [(403, "SignatureDoesNotMatch"), (507, "XMinioStorageFull"), (404, "X")]
)
def test_permanent_errors_are_not_retried(status, code):
    with pytest.raises(S3Refused) as raised:
        get(error(status, code, "<Message>a\x1b[0m\nb</Message>"), reply(200))
    assert (raised.value.status, raised.value.code) == (status, code)
    assert str(raised.value).isprintable()


@pytest.mark.parametrize(
    "redirect",
    [
        error(400, "AuthorizationHeaderMalformed", "<Region>eu-west-3</Region>"),
        reply(301, b"", b"x-amz-bucket-region: eu-west-3"),
    ],
)
def test_region_is_discovered(redirect):
    _, heads = get(redirect, reply(200), environ={"AWS_SESSION_TOKEN": "token"})
    assert "/eu-west-3/s3/aws4_request" in heads[1]
    assert "x-amz-security-token: token" in heads[1]


def test_only_aws_has_an_endpoint_for_each_region():
    def endpoint(url):
        return settings_from_environment(url, KEYS).endpoint_for("eu-west-3")

    assert endpoint("https://s3.amazonaws.com") == "https://s3.eu-west-3.amazonaws.com"
    assert endpoint("https://s3.us-east-2.amazonaws.com/") == "https://s3.eu-west-3.amazonaws.com"
    assert endpoint("http://[::1]:9000") == "http://[::1]:9000"


def test_broken_download_resumes_within_its_part():
    etag = b'ETag: "e"'
    body, heads = download(
        reply(206, b"ab", etag, b"Content-Range: bytes 10-15/99", length=6),
        reply(206, b"cdef", etag, b"Content-Range: bytes 12-15/99"),
        query=[("partNumber", "2")],
    )
    assert body == b"abcdef"
    assert "range: bytes=12-15" in heads[1]
    assert 'if-match: "e"' in heads[1]
    assert "partnumber" not in heads[1]


def test_download_never_joins_two_different_objects():
    with pytest.raises(S3Unreachable, match="cannot resume"):
        download(reply(200, b"ab", b'ETag: "1"', length=4), reply(200, b"wxyz", b'ETag: "2"'))


def test_store_that_stops_reading_an_upload_times_out():
    async def run():
        retry = RetryPolicy(first_contact_attempts=1, stall_s=0.2)
        async with scripted(STALL, retry=retry) as (s3, _):
            await s3.request("PUT", "b", "k", body=bytes(32 * 1024 * 1024))

    with pytest.raises(S3Unreachable, match="did not answer in time"):
        asyncio.run(run())


def test_private_authority_needs_the_bundle(tmp_path):
    authority, certificate, key = make_signed_certificate(tmp_path, "store.test", is_strict=False)
    tls = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
    tls.load_cert_chain(certificate, key)
    with pytest.raises(S3Unreachable, match="set AWS_CA_BUNDLE"):
        get(reply(200), tls=tls)
    assert get(reply(200), tls=tls, environ={"AWS_CA_BUNDLE": str(authority)})[0].status == 200


def test_web_page_is_not_taken_for_an_empty_listing():
    got, _ = get(reply(200, b"<html></html>"))
    with pytest.raises(S3ClientError, match="S3 port"):
        got.xml("ListBucketResult")


@pytest.mark.parametrize(
    ("endpoint", "environ", "message"),
    [
        (None, KEYS, "AWS_ENDPOINT_URL"),
        ("127.0.0.1:9000", KEYS, "not an S3 endpoint"),
        ("http://127.0.0.1:99999", KEYS, "not an S3 endpoint"),
        ("http://127.0.0.1/?a=b", KEYS, "not an S3 endpoint"),
        ("http://a:b@127.0.0.1", KEYS, "must not contain keys"),
        ("http://127.0.0.1", {}, "AWS_ACCESS_KEY_ID"),
        ("http://127.0.0.1", KEYS | {"AWS_SESSION_TOKEN": "a\nb"}, "control character"),
        ("http://127.0.0.1", KEYS | {"AWS_REGION": "a/b"}, "not a region"),
        ("http://127.0.0.1", KEYS | {"AWS_CA_BUNDLE": "/missing"}, "AWS_CA_BUNDLE"),
    ],
)
def test_bad_settings_are_refused(endpoint, environ, message):
    with pytest.raises(StartRefused, match=message):
        settings_from_environment(endpoint, environ)
