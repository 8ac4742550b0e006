"""Servers with a trouble of their own: none of them lies, and none can be judged in full."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable
from dataclasses import replace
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
    """But for the bucket, which is there."""

    async def answer(request: Request) -> Response:
        if request.key and request.method not in ("GET", "HEAD"):
            return refusal(403, "AccessDenied")
        return await upstream(request)

    return answer


def is_write_only(upstream: Handler) -> Handler:
    """What was written can be listed, never read."""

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


def knows_no_conditions(upstream: Handler) -> Handler:
    async def answer(request: Request) -> Response:
        if request.headers.keys() & _CONDITIONS:
            return refusal(501, "NotImplemented")
        return await upstream(request)

    return answer


def is_away_for_a_second(upstream: Handler) -> Handler:
    """A load balancer without a server behind it answers meanwhile, with a page of its own."""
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
    """A page is read one key after the other, each as it is then.

    Writes come in between however busy the machine is: the page waits for them, and other pages of its folder do not.
    """
    written: dict[str, asyncio.Semaphore] = {}  # of the folders that are being read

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
    """An empty page, then one key at a time: S3 may return fewer than asked for."""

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
    """As S3's own page on AbortMultipartUpload has it: "ensure that the parts list is empty"."""

    async def answer(request: Request) -> Response:
        response = await upstream(request)
        if request.method == "GET" and "uploadId" in request.query and response.status == 404:
            return Response(body=b"<ListPartsResult></ListPartsResult>")
        return response

    return answer


def lists_parts_without_numbers(upstream: Handler) -> Handler:
    """A document of the right form with nothing, or no number, in it."""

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
    """All but one request in a hundred."""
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
    """As some proxies do, though the store knows only strong ones."""

    async def answer(request: Request) -> Response:
        response = await upstream(request)
        if request.method not in ("GET", "HEAD") or "etag" not in response.headers:
            return response
        return replace(response, headers={"etag": f"W/{response.headers['etag']}"})

    return answer


def knows_only_the_basics(upstream: Handler) -> Handler:
    """No conditions, copies or uploads in parts."""

    async def answer(request: Request) -> Response:
        is_more = request.headers.keys() & {*_CONDITIONS, "x-amz-copy-source"}
        if is_more or (request.key and request.query):
            return refusal(501, "NotImplemented")
        return await upstream(request)

    return answer


def takes_only_small_bodies(upstream: Handler) -> Handler:
    """As a proxy does that nobody has told how large objects are."""

    async def answer(request: Request) -> Response:
        if len(request.body) > 1 << 20:
            return Response(status=413, body=b"<html>too large</html>")
        return await upstream(request)

    return answer


def lists_garbage(upstream: Handler) -> Handler:
    """Megabytes of rows that never end."""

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
    """A second after the first object."""
    begin = 0.0

    async def answer(request: Request) -> Response:
        nonlocal begin
        begin = begin or (time.monotonic() if request.key else 0.0)
        if begin and 1.0 < time.monotonic() - begin < 1.0 + seconds:
            return replace(refusal(404, "NoSuchBucket"), headers={"x-amz-request-id": "1"})
        return await upstream(request)

    return answer


def cannot_read_a_third(upstream: Handler) -> Handler:
    """Of all keys, for ever."""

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
    """Whatever the condition, as directory buckets do (S3 API: DeleteObject, If-Match)."""

    async def answer(request: Request) -> Response:
        response = await upstream(request)
        is_absent = response.status == 404 and "if-match" in request.headers
        return Response(status=204) if request.method == "DELETE" and is_absent else response

    return answer
