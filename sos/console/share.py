"""The address of the S3 port as a browser's user reaches it, and presigned links to objects."""

from typing import Annotated
from urllib.parse import urlsplit

import msgspec
from aiohttp import web

from sos.admin.messages import JsonObject
from sos.base.timing.clock import Clock
from sos.config.https_files import generated_ca
from sos.config.model import Config, S3Config
from sos.console.call import Call, read_json
from sos.console.logins import Logins
from sos.console.origin import DEFAULT_PORTS, Browser, authority, is_loopback_host
from sos.console.responses import ConsoleError, respond_json
from sos.console.s3_client import S3Client, S3Request
from sos.net.address import ANY_HOSTS
from sos.s3.auth.sigv4 import EXPIRES_S_MAX
from sos.shared.dates import format_iso
from sos.shared.signer import Signer, object_path

_Name = Annotated[str, msgspec.Meta(min_length=1, max_length=1024)]


class _Link(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    bucket: _Name
    key: _Name
    expires_s: Annotated[int, msgspec.Meta(ge=1, le=EXPIRES_S_MAX)]
    version_id: str | None = None


class Sharing:
    """Serves the route ``presign``."""

    def __init__(
        self, config: S3Config, s3: S3Client, logins: Logins, signer: Signer, clock: Clock
    ) -> None:
        self._config = config
        self._s3 = s3
        self._logins = logins
        self._signer = signer
        self._clock = clock

    async def presign(self, call: Call) -> web.StreamResponse:
        """Return a presigned link to an object that the session's key can read.

        The link's lifetime is shortened if the key expires earlier.
        """
        link = await read_json(call.raw, _Link)
        query = [("versionId", link.version_id)] if link.version_id else []
        request = S3Request(method="HEAD", bucket=link.bucket, key=link.key, query=query)
        reply = await self._s3.fetch(call.caller, request)
        if reply.status == 404:
            raise ConsoleError(404, "The object does not exist.")
        if reply.status == 403:
            raise ConsoleError(403, "You may not read the object, so you cannot share it.")
        reply.checked()
        scheme, host, port = s3_endpoint(self._config, call.browser)
        ends_ms = (await self._logins.profile(call)).expires_ms
        now_ms = self._clock.wall_ms()
        expires_s = link.expires_s
        if ends_ms:
            expires_s = max(1, min(expires_s, ends_ms // 1000 - now_ms // 1000))
        target = self._signer.presign(
            call.session.credentials,
            method="GET",
            host=authority(scheme, host, port),
            path=object_path(link.bucket, link.key),
            query=query,
            expires_s=expires_s,
            now_ms=now_ms,
        )
        document = {
            "url": f"{scheme}://{authority(scheme, host, port)}{target}",
            "expires_at": format_iso(now_ms // 1000 + expires_s),
            "is_shortened": expires_s < link.expires_s,
        }
        if is_loopback_host(host):
            document["warning"] = (
                "This link works only on the node's own machine. For links that others can open, "
                "start the node with --s3-public-url."
            )
        return respond_json(document)


def describe_endpoint(config: Config, browser: Browser) -> JsonObject:
    """Return what an S3 client needs besides a key."""
    scheme, host, port = s3_endpoint(config.s3, browser)
    return {
        "s3_endpoint": f"{scheme}://{authority(scheme, host, port)}",
        "is_endpoint_local": is_loopback_host(host),
        "region": config.s3.region,
        "has_generated_ca": config.node.https,
        "is_s3_certificate_generated": bool(generated_ca(config.node.data, config.s3.tls_cert)),
    }


def s3_endpoint(config: S3Config, browser: Browser) -> tuple[str, str, int]:
    """Return the scheme, host and port at which the browser most likely reaches S3."""
    if config.public_url:
        url = urlsplit(config.public_url)
        host = _bracketed(url.hostname or "")
        return url.scheme, host, url.port or DEFAULT_PORTS[url.scheme]
    listen = config.listen
    host = browser.host if listen.host in ANY_HOSTS else _bracketed(listen.host.lower())
    return "https" if config.tls_cert else "http", host, listen.port


def _bracketed(host: str) -> str:
    return f"[{host}]" if ":" in host else host
