"""Proxies in front of a correct store. Each violates consistency in one way."""

import random
import re
import time
from copy import replace
from urllib.parse import unquote
from uuid import uuid4

from tests.support.prove.memory_store import Handler, Request, Response, md5, refusal

_CACHED_S = 1.0
_LATE_S = 0.5


class CachedGet:
    """Caches each GET for a second and ignores writes in that time."""

    def __init__(self, upstream: Handler, *, seconds: float = _CACHED_S) -> None:
        self._upstream = upstream
        self._seconds = seconds
        self._cache: dict[str, tuple[float, Response]] = {}

    async def __call__(self, request: Request) -> Response:
        if request.method != "GET" or not request.key or request.query:
            return await self._upstream(request)
        at, response = self._cache.get(request.key, (0.0, Response()))
        if time.monotonic() - at < self._seconds:
            return response
        response = await self._upstream(request)
        self._cache[request.key] = (time.monotonic(), response)
        return response


class DropsIfNoneMatch:
    """Forwards a conditional PUT without its condition."""

    def __init__(self, upstream: Handler) -> None:
        self._upstream = upstream

    async def __call__(self, request: Request) -> Response:
        headers = {k: v for k, v in request.headers.items() if k != "if-none-match"}
        return await self._upstream(replace(request, headers=headers))


class DropsPuts:
    """Acknowledges one PUT in five without forwarding it."""

    def __init__(self, upstream: Handler) -> None:
        self._upstream = upstream
        self._random = random.Random(1)

    async def __call__(self, request: Request) -> Response:
        is_put = request.method == "PUT" and request.key and not request.query
        is_plain = "x-amz-copy-source" not in request.headers and "if-match" not in request.headers
        if (
            is_put
            and is_plain
            and "if-none-match" not in request.headers
            and self._random.random() < 0.2
        ):
            return Response(headers={"etag": f'"{md5(request.body)}"'})
        return await self._upstream(request)


class StaleListings:
    """Returns listings that are half a second stale."""

    def __init__(self, upstream: Handler) -> None:
        self._upstream = upstream
        self._old: dict[str, list[tuple[float, Response]]] = {}

    async def __call__(self, request: Request) -> Response:
        response = await self._upstream(request)
        if request.method != "GET" or request.key or "list-type" not in request.query:
            return response
        now = time.monotonic()
        known = self._old.setdefault(request.target, [])
        known.append((now, response))
        late = [one for at, one in known if now - at > _LATE_S]
        return late[-1] if late else known[0][1]


class TruncatesMultipart:
    """Returns the first half of an object that was uploaded in parts."""

    def __init__(self, upstream: Handler) -> None:
        self._upstream = upstream

    async def __call__(self, request: Request) -> Response:
        response = await self._upstream(request)
        if request.method != "GET" or "-" not in response.headers.get("etag", ""):
            return response
        return replace(response, body=response.body[: len(response.body) // 2])


class AppliesRejectedWrites:
    """Forwards every DELETE and copy, but returns 403 for about a third of them."""

    def __init__(self, upstream: Handler) -> None:
        self._upstream = upstream
        self._random = random.Random(1)

    async def __call__(self, request: Request) -> Response:
        response = await self._upstream(request)
        is_copy = "x-amz-copy-source" in request.headers
        is_delete = request.method == "DELETE" and request.key and not request.query
        if (is_copy or is_delete) and response.status < 300 and self._random.random() < 0.3:
            return refusal(403, "AccessDenied")
        return response


class DropsCopies:
    """Acknowledges half of the copies with an invented ETag, without forwarding them.

    Only keys that are never overwritten are affected.
    """

    def __init__(self, upstream: Handler) -> None:
        self._upstream = upstream
        self._random = random.Random(2)  # the store uses seed 1, so ETags cannot collide

    async def __call__(self, request: Request) -> Response:
        is_copy = "x-amz-copy-source" in request.headers and "/kept-" in request.key
        if is_copy and self._random.random() < 0.5:
            source = unquote(request.headers["x-amz-copy-source"]).lstrip("/").partition("/")[2]
            found = await self._upstream(replace(request, method="HEAD", key=source, headers={}))
            if found.status == 200:
                row = b"<ETag>%x</ETag>" % self._random.getrandbits(64)
                return Response(body=b"<CopyObjectResult>%s</CopyObjectResult>" % row)
        return await self._upstream(request)


class StaleETags:
    """Returns the current body of an object with an ETag that is up to a second stale."""

    def __init__(self, upstream: Handler) -> None:
        self._upstream = upstream
        self._old: dict[str, tuple[float, str]] = {}

    async def __call__(self, request: Request) -> Response:
        response = await self._upstream(request)
        if request.method != "GET" or not request.key or request.query or response.status != 200:
            return response
        now = time.monotonic()
        at, etag = self._old.get(request.key, (0.0, ""))
        if now - at > _CACHED_S:
            self._old[request.key] = (now, response.headers["etag"])
            return response
        return replace(response, headers={**response.headers, "etag": etag})


class WrongETags:
    """Replaces the ETags in responses to ``method`` with random ones.

    It affects listings if ``is_list`` is set, and object requests otherwise.
    """

    def __init__(self, upstream: Handler, *, method: str, is_list: bool = False) -> None:
        self._upstream = upstream
        self._method = method
        self._is_list = is_list

    async def __call__(self, request: Request) -> Response:
        response = await self._upstream(request)
        if (
            request.method != self._method
            or bool(request.key) is self._is_list
            or request.query.get("uploadId")
        ):
            return response
        etag = uuid4().hex
        headers = response.headers
        if "etag" in headers:
            headers = {**headers, "etag": f'"{etag}"'}
        body = response.body
        if self._is_list:
            body = re.sub(b"<ETag>[^<]*</ETag>", b"<ETag>%s</ETag>" % etag.encode(), body)
        return replace(response, headers=headers, body=body)


class ListsTwice:
    """Lists each key twice, as if the results of two nodes were not merged."""

    def __init__(self, upstream: Handler) -> None:
        self._upstream = upstream

    async def __call__(self, request: Request) -> Response:
        response = await self._upstream(request)
        if request.method != "GET" or request.key or "list-type" not in request.query:
            return response
        begin, end = b"<ListBucketResult>", b"</ListBucketResult>"
        rows = response.body.removeprefix(begin).removesuffix(end)
        return replace(response, body=begin + rows + rows + end)


class ListsUnwrittenKey:
    """Lists a key that was never written."""

    def __init__(self, upstream: Handler) -> None:
        self._upstream = upstream

    async def __call__(self, request: Request) -> Response:
        response = await self._upstream(request)
        body = response.body
        if not request.key and "/list-" in request.query.get("prefix", ""):
            key = f"{request.query['prefix']}ghost".encode()
            row = b"<Contents><Key>%s</Key><Size>3</Size></Contents></ListBucketResult>" % key
            body = body.replace(b"</ListBucketResult>", row)
        return replace(response, body=body)
