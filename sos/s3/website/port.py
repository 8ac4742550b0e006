"""Reduces a request on the website port to a bucket, a key and a browser's headers."""

import re
from collections.abc import Coroutine, Iterable, Sequence
from copy import replace
from html import escape
from http import HTTPStatus
from typing import Any, Final

from sos.s3.app import S3App
from sos.s3.errors import S3Error, ServiceUnavailable
from sos.s3.exchange import Response
from sos.s3.http.connection import Connection
from sos.s3.http.head import RequestHead, parse_head, percent_decode, printable
from sos.s3.http.parser import WireError, WireHead
from sos.s3.http.proxies import TrustedProxies
from sos.s3.http.request_body import ClientTimeout, RequestBody
from sos.s3.protocol.conditional import READ_CONDITIONS
from sos.s3.request_log import RequestRecord
from sos.s3.routing.addressing import host_bucket
from sos.s3.website.handlers import WebsiteHandlers
from sos.s3.website.pages import no_website
from sos.s3.website.redirects import REVALIDATE

_HOST: Final = re.compile(r"([a-z0-9][a-z0-9._-]{0,252})(?::[0-9]{0,5})?")
_HEADERS: Final = READ_CONDITIONS | {
    *("host", "range", "referer", "user-agent"),
    *("origin", "access-control-request-method", "access-control-request-headers"),
}


class WebsitePort:
    """The port's ``RequestHandler``. ``app`` sends, counts and logs the responses.

    No site is served under ``console_hosts``, because the ports of a host share their cookies.
    """

    def __init__(
        self,
        app: S3App,
        *,
        domains: tuple[str, ...],
        console_hosts: Iterable[str],
        trusted_proxies: Sequence[str],
    ) -> None:
        self._app = app
        self._domains = domains
        self._console_hosts = {host.lower() for host in console_hosts}
        self._proxies = TrustedProxies(trusted_proxies) if trusted_proxies else None
        self._handlers: WebsiteHandlers | None = None

    def open(self, handlers: WebsiteHandlers) -> None:
        """Start serving. Earlier requests get a 503."""
        self._handlers = handlers

    def handle(
        self, wire: WireHead, body: RequestBody, connection: Connection
    ) -> Coroutine[Any, Any, None]:
        return self._app.handle(wire, body, connection, self._serve)

    def refuse(self, error: WireError | ClientTimeout, connection: Connection) -> None:
        self._app.refuse(error, connection)

    def _serve(
        self, wire: WireHead, body: RequestBody, record: RequestRecord
    ) -> Coroutine[Any, Any, Response]:
        record.operation = "Website"
        record.render_error = _error_page
        body.is_throttled = True  # It is never read.
        head = record.head = _visitor_head(wire)
        record.resource = printable(head.path)
        if self._proxies is not None and (
            origin := self._proxies.client_behind(record.address, record.scheme, wire.headers)
        ):
            record.address, record.scheme = origin
            record.tls_version = ""
        if self._handlers is None:
            raise ServiceUnavailable(message="This node is starting.", close=True)
        found = _HOST.fullmatch(head.headers.get("host", "").lower())
        if found is None or (host := found[1].removesuffix(".")) in self._console_hosts:
            raise no_website()
        record.bucket = host_bucket(host, self._domains) or host
        record.key = percent_decode(head.path[1:])
        return self._handlers.answer(head, record)


def _visitor_head(wire: WireHead) -> RequestHead:
    """Drop credentials, cookies and S3's headers. The query stays unparsed, for redirects."""
    path, _, query = wire.target.partition(b"?")
    head = parse_head(replace(wire, target=path) if path and query else wire)
    headers = {name: text for name, text in head.headers.items() if name in _HEADERS}
    return RequestHead(head.method, head.path, query.decode("latin-1"), (), {}, headers, [])


def _error_page(error: S3Error, record: RequestRecord) -> Response:
    title = f"{error.status} {HTTPStatus(error.status).phrase}"
    facts = [("Code", error.code), ("Message", error.message), *error.fields]
    facts.append(("RequestId", record.request_id))
    items = "".join(f"<li>{name}: {escape(printable(text))}</li>\n" for name, text in facts)
    page = f"<!DOCTYPE html>\n<title>{title}</title>\n<h1>{title}</h1>\n<ul>\n{items}</ul>\n"
    headers = [("Content-Type", "text/html; charset=utf-8"), REVALIDATE, *error.headers]
    return Response(error.status, headers, page.encode())
