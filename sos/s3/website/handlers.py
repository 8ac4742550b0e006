"""Reads a site's pages, with validators and cache headers that stay correct after an undo."""

import re
import zlib
from collections.abc import Sequence
from copy import replace
from functools import partial
from typing import Final

from sos.base.errors import Corruption
from sos.catalog.schema.model import ObjectRecord
from sos.s3.dispatch import Handlers
from sos.s3.errors import MethodNotAllowed, S3Error
from sos.s3.exchange import Response
from sos.s3.handlers.object_read import READ_ATTEMPTS_MAX, plan_read
from sos.s3.http.head import RequestHead
from sos.s3.protocol.conditional import UNCONDITIONAL, ReadConditions, parse_read_conditions
from sos.s3.request_log import RequestRecord
from sos.s3.routing.declaration import Resource
from sos.s3.routing.target import Target
from sos.s3.website.pages import Page, PageFinder, no_website
from sos.service.catalog_access.session import CatalogSession
from sos.service.services import Services

_RESTRICTIONS: Final = re.compile("private|no-store|no-transform", re.IGNORECASE)
_ALLOW: Final = (("Allow", "GET, HEAD"),)


class WebsiteHandlers:
    def __init__(self, services: Services, s3: Handlers) -> None:
        self._sessions = services.sessions
        self._reader = services.reader
        self._cors = s3.settings
        self._shared = s3.authorizer.shared
        self._finder = PageFinder(services, self._shared)

    async def answer(self, head: RequestHead, request: RequestRecord) -> Response:
        """Answer a visitor's GET or HEAD. Raises: S3Error, Unavailable, Corruption."""
        session = request.session = self._sessions.internal()  # The finder authorizes each page.
        if "origin" in head.headers:
            target = Target(request.operation, None, Resource.OBJECT, request.bucket, "", "")
            if head.method == "OPTIONS":
                if await session.read(partial(self._finder.release, request.bucket)) is None:
                    raise no_website()
                return await self._cors.preflight(head, target)
            request.cors = await self._cors.cors_headers(head, target)
        if head.method not in ("GET", "HEAD"):
            raise MethodNotAllowed(head.method, headers=_ALLOW)
        lost_index = -1
        for _ in range(READ_ATTEMPTS_MAX):
            page = await session.read(partial(self._finder.choose, head, request))
            if isinstance(page, S3Error):
                raise page
            if isinstance(page, Response):
                return page
            try:
                return await self._read(session, head, page)
            except Corruption:  # The release may have been replaced and deleted since the view.
                if page.found.record.commit_index == lost_index:
                    raise
                lost_index = page.found.record.commit_index
        raise Corruption("the page was replaced over and over while it was read")

    async def _read(self, session: CatalogSession, head: RequestHead, page: Page) -> Response:
        operation = page.operation
        found = page.found
        if found.record.encryption is not None:
            found = self._reader.unlock(found, None)
        if (conditions := _conditions(head, page)) is not UNCONDITIONAL:
            operation = replace(operation, conditions=conditions)
        etag = _pinned_etag(found.record) if page.is_pinned else found.record.etag
        plan = plan_read(operation, found, etag, None, self._shared.cluster, self._shared.clock)
        status = page.error_status or plan.status
        headers = _headers(plan.headers, page)
        body = b""
        stream = None
        if found.data is not None:
            body = found.data[plan.start : plan.stop]
        elif head.method == "GET" and status != 304:
            stream = await self._reader.open(session, found, plan.start, plan.stop)
        return Response(status, headers, body, stream, plan.stop - plan.start)


def _pinned_etag(record: ObjectRecord) -> str:
    """Return an ETag that also covers the content type, encoding and disposition.

    Two releases of a page may differ only in these headers, which browsers do not update after a
    304.
    """
    stored = record.headers
    described = f"{stored.content_type} {stored.content_encoding} {stored.content_disposition}"
    return f"{record.etag}.{zlib.crc32(described.encode(errors='replace')):x}"


def _conditions(head: RequestHead, page: Page) -> ReadConditions:
    """Return the conditions of the request that are safe for ``page``.

    An undo brings back pages with older dates, so If-Modified-Since counts only if it equals the
    page's date. Pinned pages and substitutes have no date, because two of them can be from the same
    second.
    """
    conditions = parse_read_conditions(head.headers, {})
    if conditions is UNCONDITIONAL or page.error_status:
        return UNCONDITIONAL
    has_date = not (page.is_pinned or page.is_substitute)
    modified_s = page.found.record.modified_ms // 1000 if has_date else None
    if conditions.if_modified_since_s != modified_s:
        conditions = replace(conditions, if_modified_since_s=None)
    if isinstance(conditions.if_range, int) and not has_date:
        conditions = replace(conditions, range=None)
    return conditions


def _headers(planned: Sequence[tuple[str, str]], page: Page) -> list[tuple[str, str]]:
    """Return the response headers, with the cache lifetime that suits ``page``.

    The object's stored lifetime applies, except to pinned HTML and to substitutes. Browsers must
    revalidate those, because a switch to another release replaces them.
    """
    headers = dict(planned)
    stored = page.found.record.headers
    if page.is_pinned or page.is_substitute:
        del headers["Last-Modified"]
    if page.error_status:
        del headers["ETag"], headers["Accept-Ranges"]
    is_pinned_html = page.is_pinned and "html" in (stored.content_type or "").lower()
    if is_pinned_html or page.is_substitute or not (stored.cache_control or stored.expires):
        kept = _RESTRICTIONS.findall(stored.cache_control or "")
        headers["Cache-Control"] = ", ".join(("no-cache", *kept))
        headers.pop("Expires", None)
    return list(headers.items())
