"""Takes a console request through the origin checks and the session to its route."""

import asyncio
import enum
import hashlib
import re
from collections.abc import Awaitable, Callable
from functools import partial
from importlib import resources
from typing import Final, NamedTuple

from aiohttp import HttpVersion10, web
from msgspec.structs import asdict

from sos import __version__
from sos.base.reporting.telemetry import log
from sos.config.https_files import HttpsFiles
from sos.console.admin_client import AdminClient
from sos.console.backend import ConsoleBackend
from sos.console.buckets import BucketRoutes
from sos.console.call import Call
from sos.console.cluster import ClusterRoutes
from sos.console.demo_control import is_demo
from sos.console.logins import Logins, set_cookie
from sos.console.origin import Browser, OriginPolicy, check_same_origin
from sos.console.permissions import predict_denials
from sos.console.responses import (
    PAGE_POLICY,
    POLICY_HEADER,
    ConsoleError,
    respond,
    respond_error,
    respond_json,
)
from sos.console.s3_client import S3Client
from sos.console.s3_proxy import S3Proxy
from sos.console.sessions import Sessions
from sos.console.share import Sharing, describe_endpoint
from sos.console.single_sign_on import SingleSignOn
from sos.console.uploads import UploadTracker
from sos.console.zip_download import ZipDownloads
from sos.host.filesystem.user_files import read_file
from sos.host.kernel_clock import node_clock
from sos.s3.http.proxies import Origin
from sos.shared.signer import Signer

_ROOT: Final = "/console/"
_API: Final = "/console/api/"
_CA_PATH: Final = "/console/ca.crt"
_CLEANUP_INTERVAL_S: Final = 1.0
# Values of Sec-Fetch-Dest. Scripts, styles and workers are missing, so that the page's policy
# (script-src 'self') cannot be satisfied with a stored object.
_API_DESTINATIONS: Final = (
    "empty",
    "document",
    "iframe",
    "embed",
    "object",
    "image",
    "audio",
    "video",
)
_INDEX: Final = "index.html"
# No segment starts with a dot, so a name cannot leave the directory.
_NAME: Final = re.compile(r"(?:[\w-]{1,64}/){0,4}[\w-][\w.-]{0,64}\.(\w+)", re.ASCII)
# The system's table is not used, because some systems map .js to a type that browsers refuse.
_CONTENT_TYPES: Final = {
    "html": "text/html; charset=utf-8",
    "css": "text/css; charset=utf-8",
    "js": "text/javascript; charset=utf-8",
    "json": "application/json",
    "svg": "image/svg+xml",
    "png": "image/png",
}


class _KeyCheck(enum.Enum):
    """How a route learns that the session's key is no longer valid."""

    REQUIRED = enum.auto()
    IF_AVAILABLE = enum.auto()  # the route must work without a majority
    BY_HANDLER = enum.auto()  # S3 checks the key as part of the request


class _Route(NamedTuple):
    handler: Callable[[Call], Awaitable[web.StreamResponse]]
    key_check: _KeyCheck


class Console:
    """Serves ``/console`` and everything below it. Create it inside the event loop."""

    def __init__(self, backend: ConsoleBackend) -> None:
        self._backend = backend
        config = backend.config
        clock = node_clock(config.test.clock_file)
        signer = Signer(config.s3.region)
        self._admin = admin = AdminClient(backend.admin)
        self._origins = OriginPolicy(
            config.s3.trusted_proxies,
            listen_host=config.admin.listen.host,
            allows_http=config.admin.console_http,
            website_domains=config.s3.website_domains,
        )
        self._s3 = s3 = S3Client(backend.s3_socket, signer, clock)
        self._sessions = Sessions(clock)
        self._logins = Logins(self._sessions, s3, admin, clock)
        self._uploads = UploadTracker(self._sessions, s3, admin, clock, directory=config.node.data)
        self._zips = zips = ZipDownloads(self._sessions, s3, clock, directory=config.node.data)
        proxy = S3Proxy(s3, self._logins, self._uploads)
        buckets = BucketRoutes(s3, admin, self._logins)
        cluster = ClusterRoutes(config, admin, self._logins, clock)
        sharing = Sharing(config.s3, s3, self._logins, signer, clock)
        single_sign_on = SingleSignOn(self._logins, admin, clock)
        self._sign_in_routes = {
            ("POST", "session"): self._sign_in,
            ("GET", "sso"): single_sign_on.list_providers,
            ("POST", "sso/start"): single_sign_on.start,
            ("POST", "sso/finish"): single_sign_on.finish,
        }
        self._routes = {
            ("GET", "session"): _Route(self._show_session, _KeyCheck.IF_AVAILABLE),
            ("DELETE", "session"): _Route(self._sign_out, _KeyCheck.BY_HANDLER),
            **{
                (method, "s3"): _Route(proxy.forward, _KeyCheck.BY_HANDLER)
                for method in ("GET", "HEAD", "PUT", "POST", "DELETE")
            },
            ("POST", "zip"): _Route(zips.prepare, _KeyCheck.REQUIRED),
            ("GET", "zip"): _Route(zips.send, _KeyCheck.REQUIRED),
            ("DELETE", "zip"): _Route(zips.cancel, _KeyCheck.IF_AVAILABLE),
            ("GET", "zip/progress"): _Route(zips.show_progress, _KeyCheck.IF_AVAILABLE),
            ("GET", "preview"): _Route(proxy.preview, _KeyCheck.BY_HANDLER),
            ("POST", "presign"): _Route(sharing.presign, _KeyCheck.REQUIRED),
            ("GET", "buckets"): _Route(buckets.list_buckets, _KeyCheck.REQUIRED),
            ("GET", "buckets/ranking"): _Route(buckets.rank_buckets, _KeyCheck.REQUIRED),
            ("GET", "buckets/usage"): _Route(buckets.describe_usage, _KeyCheck.REQUIRED),
            ("POST", "public"): _Route(buckets.set_public, _KeyCheck.REQUIRED),
            ("POST", "permissions"): _Route(
                partial(predict_denials, admin, config.s3), _KeyCheck.IF_AVAILABLE
            ),
            ("GET", "cluster"): _Route(cluster.overview, _KeyCheck.IF_AVAILABLE),
            ("GET", "usage"): _Route(cluster.usage, _KeyCheck.IF_AVAILABLE),
            ("GET", "doctor"): _Route(cluster.doctor, _KeyCheck.IF_AVAILABLE),
            ("POST", "admin"): _Route(cluster.admin, _KeyCheck.IF_AVAILABLE),
            ("POST", "demo"): _Route(cluster.demo, _KeyCheck.IF_AVAILABLE),
        }
        self._cleanup = asyncio.create_task(self._clean_up_periodically())

    async def handle(self, raw: web.BaseRequest) -> web.StreamResponse:
        try:
            return await self._serve(raw)
        except ConsoleError as error:
            if "text/html" in raw.headers.get("Accept", "") and not raw.path.startswith(_API):
                # A person has opened this address, and no script is there to show the error.
                headers = {**error.headers, "Content-Type": "text/plain; charset=utf-8"}
                return respond(f"{error}\n".encode(errors="replace"), error.status, headers=headers)
            return respond_error(error)

    async def close(self) -> None:
        self._cleanup.cancel()
        await asyncio.wait([self._cleanup])
        await self._s3.close()

    async def _serve(self, raw: web.BaseRequest) -> web.StreamResponse:
        headers = {name.lower(): ",".join(raw.headers.getall(name)) for name in raw.headers}
        # ``raw.scheme`` is not used, because an absolute URL in the request line sets it.
        scheme = "http" if raw.get_extra_info("ssl_object") is None else "https"
        browser = self._origins.identify(
            Origin(raw.remote or "", scheme), headers, is_http_1_0=raw.version == HttpVersion10
        )
        path = raw.rel_url.raw_path
        if path.startswith(_API):
            check_same_origin(browser, headers, allows_http=self._backend.config.admin.console_http)
            if headers.get("sec-fetch-dest", "empty") not in _API_DESTINATIONS:
                raise ConsoleError(403, "The console's API does not serve scripts or styles.")
            return await self._serve_api(raw, browser, path.removeprefix(_API))
        if raw.method not in ("GET", "HEAD"):
            raise ConsoleError(405, "Files can only be read.", headers={"Allow": "GET, HEAD"})
        if not path.startswith(_ROOT):
            return respond(b"", 302, headers={"Location": _ROOT})
        if path == _CA_PATH and self._backend.config.node.https:
            return _serve_ca(self._backend.config.node.data)
        return serve_static(path.removeprefix(_ROOT), headers.get("if-none-match", ""))

    async def _serve_api(
        self, raw: web.BaseRequest, browser: Browser, name: str
    ) -> web.StreamResponse:
        if handler := self._sign_in_routes.get((raw.method, name)):
            return await handler(raw, browser)
        session = self._logins.authenticate(raw, browser)
        self._backend.mark_authenticated(raw)
        route = self._routes.get((raw.method, name))
        if route is None:
            if allowed := ", ".join(method for method, known in self._routes if known == name):
                raise ConsoleError(405, f"This route takes {allowed}.", headers={"Allow": allowed})
            raise ConsoleError(404, "The console has no such route.")
        call = Call(raw=raw, browser=browser, session=session)
        # S3 sees only a user's key, so it cannot know that an administrator has ended the login.
        is_user = session.sessions_ended_ms is not None
        needs_check = is_user and route.key_check is _KeyCheck.BY_HANDLER and name != "session"
        if route.key_check is _KeyCheck.REQUIRED or needs_check:
            await self._logins.check_key(call)
        elif route.key_check is _KeyCheck.IF_AVAILABLE:
            await self._logins.check_key_if_available(call)
        return await route.handler(call)

    async def _sign_in(self, raw: web.BaseRequest, browser: Browser) -> web.StreamResponse:
        session = await self._logins.sign_in(raw, browser)
        response = await self._show_session(Call(raw=raw, browser=browser, session=session))
        set_cookie(response, browser, session.id)
        return response

    async def _sign_out(self, call: Call) -> web.StreamResponse:
        self._sessions.end(call.session)
        response = respond_json({})
        set_cookie(response, call.browser, "")
        return response

    async def _show_session(self, call: Call) -> web.StreamResponse:
        config = self._backend.config
        session = call.session
        return respond_json(
            {
                "access_key": session.credentials.access_key,
                "is_root": await self._admin.is_root(session.credentials),
                **asdict(await self._logins.profile(call)),
                **describe_endpoint(config, call.browser),
                "csrf_token": session.csrf_token,
                "node": config.node.name,
                "version": __version__,
                "is_demo": is_demo(config),
            }
        )

    async def _clean_up_periodically(self) -> None:
        while True:
            await asyncio.sleep(_CLEANUP_INTERVAL_S)
            self._sessions.remove_expired()
            self._zips.remove_expired()
            try:
                await self._uploads.abort_abandoned()
            except Exception:  # noqa: BLE001 - a bug must not end the cleanup for good
                log.error("console.cleanup.bug", exc_info=True)


def _serve_ca(data: str) -> web.Response:
    """The certificate needs no login, because a user must trust it before sending a secret key."""
    try:
        pem = read_file(HttpsFiles.of(data).ca)
    except ValueError as error:
        raise ConsoleError(404, f"The authority's certificate cannot be read: {error}.") from error
    disposition = 'attachment; filename="sos-ca.crt"'
    headers = {"Content-Type": "application/octet-stream", "Content-Disposition": disposition}
    return respond(pem, headers=headers)


def serve_static(name: str, if_none_match: str) -> web.Response:
    """Return the file ``name``, or the page for an empty name. Raises: ConsoleError."""
    name = name or _INDEX
    not_found = ConsoleError(404, "The console has no such file.")
    found = _NAME.fullmatch(name)
    if found is None or found[1] not in _CONTENT_TYPES:
        raise not_found
    try:
        body = resources.files("sos.console").joinpath(f"static/{name}").read_bytes()
    except (FileNotFoundError, NotADirectoryError, IsADirectoryError) as error:
        raise not_found from error
    etag = f'"{hashlib.sha256(body).hexdigest()[:32]}"'
    headers = {
        "Content-Type": _CONTENT_TYPES[found[1]],
        "ETag": etag,
        "Cache-Control": "no-cache",  # so that an upgrade takes effect at the next load
        POLICY_HEADER: PAGE_POLICY,
    }
    if etag in if_none_match:
        return respond(b"", 304, headers=headers)
    return respond(body, headers=headers)
