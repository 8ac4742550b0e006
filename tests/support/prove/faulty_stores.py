"""Stores with limitations or quirks. They are consistent, but hard to check completely."""

import asyncio
import time
from collections.abc import Callable
from copy import replace
from itertools import count
from math import inf
from xml.sax.saxutils import escape
from zlib import crc32

from tests.support.prove.memory_store import (
    Handler,
    LateStore,
    Request,
    Response,
    refusal,
    wait_for_others,
)

_CONDITIONS = frozenset({"if-match", "if-none-match"})


def refuses_keys(_: Handler) -> Handler:
    async def answer(request: Request) -> Response:
        return refusal(403, "InvalidAccessKeyId")

    return answer


def is_read_only(upstream: Handler) -> Handler:
    """Reject writes to objects. Bucket operations succeed."""

    async def answer(request: Request) -> Response:
        if request.key and request.method not in ("GET", "HEAD"):
            return refusal(403, "AccessDenied")
        return await upstream(request)

    return answer


def is_write_only(upstream: Handler) -> Handler:
    """Allow writes and listings, but reject reads of objects."""

    async def answer(request: Request) -> Response:
        if request.key and request.method in ("GET", "HEAD") and not request.query:
            return refusal(403, "AccessDenied")
        return await upstream(request)

    return answer


def completes_no_upload(status: int, code: str) -> Callable[[Handler], Handler]:
    def wrap(upstream: Handler) -> Handler:
        async def answer(request: Request) -> Response:
            if request.method == "POST" and "uploadId" in request.query:
                return refusal(status, code)
            return await upstream(request)

        return answer

    return wrap


def rejects_conditions(upstream: Handler) -> Handler:
    async def answer(request: Request) -> Response:
        if request.headers.keys() & _CONDITIONS:
            return refusal(501, "NotImplemented")
        return await upstream(request)

    return answer


def has_no_backend_for_a_second(upstream: Handler) -> Handler:
    """For one second, return the 404 page of a load balancer that has no backend."""
    begin = 0.0

    async def answer(request: Request) -> Response:
        nonlocal begin
        begin = begin or (time.monotonic() if request.key else 0.0)
        if begin and 1.0 < time.monotonic() - begin < 2.0:
            return Response(status=404, headers={"content-type": "text/plain"}, body=b"no backend")
        return await upstream(request)

    return answer


def writes_late(_: Handler) -> Handler:
    return LateStore()


def lists_key_by_key(upstream: Handler) -> Handler:
    """Build each page key by key, so that the page is not a snapshot.

    The page waits for writes between its keys, so that they interleave even on a busy machine.
    Other listings of the same prefix do not wait.
    """
    written: dict[str, asyncio.Semaphore] = {}  # for the prefixes being listed

    async def answer(request: Request) -> Response:
        prefix = request.query.get("prefix", "")
        if request.method != "GET" or request.key or "/list-" not in prefix or prefix in written:
            response = await upstream(request)
            if request.method == "PUT" and request.key[:-1] in written:
                written[request.key[:-1]].release()
            return response
        writes = written[prefix] = asyncio.Semaphore(0)
        rows = b""
        for key in "abc":
            page = await upstream(replace(request, query={**request.query, "prefix": prefix + key}))
            rows += page.body.removeprefix(b"<ListBucketResult>").removesuffix(
                b"</ListBucketResult>"
            )
            await wait_for_others(writes, 3)
        del written[prefix]
        return Response(body=b"<ListBucketResult>%s</ListBucketResult>" % rows)

    return answer


def lists_short_pages(upstream: Handler) -> Handler:
    """Return an empty page, then one key per page. S3 may return fewer keys than requested."""

    async def answer(request: Request) -> Response:
        response = await upstream(request)
        if request.method != "GET" or request.key or "list-type" not in request.query:
            return response
        rows = response.body.removeprefix(b"<ListBucketResult>").split(b"</Contents>")[:-1]
        token = request.query.get("continuation-token", "")
        left = [row for row in rows if row.partition(b"</Key>")[0] > token.encode()]
        page = b"".join(row + b"</Contents>" for row in left[: 1 if token else 0])
        if len(left) > 1 or (rows and not token):
            last = page.partition(b"</Key>")[0] or b"<"
            page += b"<IsTruncated>true</IsTruncated>"
            page += (
                b"<NextContinuationToken>%s</NextContinuationToken>"
                % escape(last.decode()).encode()
            )
        return Response(body=b"<ListBucketResult>%s</ListBucketResult>" % page)

    return answer


def lists_no_parts_of_closed_uploads(upstream: Handler) -> Handler:
    """Return an empty parts list for a closed upload.

    The S3 API reference implies this under AbortMultipartUpload: "ensure that the parts list is
    empty".
    """

    async def answer(request: Request) -> Response:
        response = await upstream(request)
        if request.method == "GET" and "uploadId" in request.query and response.status == 404:
            return Response(body=b"<ListPartsResult></ListPartsResult>")
        return response

    return answer


def lists_parts_without_numbers(upstream: Handler) -> Handler:
    """Return well-formed responses whose numeric fields are empty or not numbers."""

    async def answer(request: Request) -> Response:
        response = await upstream(request)
        if request.method == "GET" and "uploadId" in request.query and response.status == 200:
            row = "<Part><PartNumber></PartNumber><Size>\u00b2</Size></Part>"
            return Response(body=f"<ListPartsResult>{row}</ListPartsResult>".encode())
        if request.method == "HEAD":
            return replace(response, headers={**response.headers, "content-length": "\u00b2"})
        return response

    return answer


def throttles(upstream: Handler) -> Handler:
    """Throttle 99 of every 100 object requests."""
    numbers = count()

    async def answer(request: Request) -> Response:
        if request.key and next(numbers) % 100:
            return refusal(503, "SlowDown")
        return await upstream(request)

    return answer


def serves_no_object(upstream: Handler, *, is_bucket_known: bool) -> Handler:
    async def answer(request: Request) -> Response:
        if request.key or not is_bucket_known:
            return refusal(503, "SlowDown")
        return await upstream(request)

    return answer


def weakens_etags(upstream: Handler) -> Handler:
    """Return weak ETags, as some proxies do, although the store accepts only strong ones."""

    async def answer(request: Request) -> Response:
        response = await upstream(request)
        if request.method not in ("GET", "HEAD") or "etag" not in response.headers:
            return response
        return replace(response, headers={"etag": f"W/{response.headers['etag']}"})

    return answer


def supports_only_basic_operations(upstream: Handler) -> Handler:
    """Reject conditional requests, copies and multipart uploads."""

    async def answer(request: Request) -> Response:
        is_more = request.headers.keys() & {*_CONDITIONS, "x-amz-copy-source"}
        if is_more or (request.key and request.query):
            return refusal(501, "NotImplemented")
        return await upstream(request)

    return answer


def takes_only_small_bodies(upstream: Handler) -> Handler:
    """Reject bodies over 1 MiB, like a proxy with a default size limit."""

    async def answer(request: Request) -> Response:
        if len(request.body) > 1 << 20:
            return Response(status=413, body=b"<html>too large</html>")
        return await upstream(request)

    return answer


def lists_garbage(upstream: Handler) -> Handler:
    """Return megabytes of unclosed elements for every listing."""

    async def answer(request: Request) -> Response:
        if request.method == "GET" and not request.key:
            return Response(body=b"<ListBucketResult>" + b"<Contents>" * 300_000)
        return await upstream(request)

    return answer


def answers_a_web_page(_: Handler) -> Handler:
    async def answer(request: Request) -> Response:
        return Response(
            headers={"content-type": "text/html"}, body=b"<html><body>Welcome!</body></html>"
        )

    return answer


def loses_its_bucket(upstream: Handler, *, seconds: float = inf) -> Handler:
    """Return NoSuchBucket for ``seconds``, starting one second after the first object request."""
    begin = 0.0

    async def answer(request: Request) -> Response:
        nonlocal begin
        begin = begin or (time.monotonic() if request.key else 0.0)
        if begin and 1.0 < time.monotonic() - begin < 1.0 + seconds:
            return replace(refusal(404, "NoSuchBucket"), headers={"x-amz-request-id": "1"})
        return await upstream(request)

    return answer


def cannot_read_a_third(upstream: Handler) -> Handler:
    """Permanently fail GET for a third of the keys."""

    async def answer(request: Request) -> Response:
        if (
            request.method == "GET"
            and request.key
            and not request.query
            and crc32(request.key.encode()) % 3 == 0
        ):
            return refusal(500, "InternalError")
        return await upstream(request)

    return answer


def deletes_what_is_absent(upstream: Handler) -> Handler:
    """Return 204 for a conditional DELETE of a missing key.

    Directory buckets do this (S3 API reference, DeleteObject, If-Match).
    """

    async def answer(request: Request) -> Response:
        response = await upstream(request)
        is_absent = response.status == 404 and "if-match" in request.headers
        return Response(status=204) if request.method == "DELETE" and is_absent else response

    return answer
