"""Decides where a console request comes from, and whether it may carry a secret key."""

import re
from collections.abc import Iterable, Mapping
from ipaddress import IPv4Address, IPv6Address, ip_address
from typing import Final

from msgspec import Struct

from sos.console.responses import ConsoleError
from sos.net.address import is_rebindable
from sos.s3.errors import AccessDenied
from sos.s3.http.proxies import Origin, TrustedProxies
from sos.s3.routing.addressing import host_bucket

DEFAULT_PORTS: Final = {"http": 80, "https": 443}
_HOST: Final = re.compile(r"([a-z0-9._-]{1,253}|\[[0-9a-f:.]{2,45}\])(?::([0-9]{1,5}))?")
_PROXY_HEADERS: Final = ("forwarded", "x-forwarded-", "x-real-ip", "via")  # prefixes of names

_USE_HTTPS: Final = (
    "use HTTPS: start the node with --https true, or with your own --admin-tls-cert, or put an "
    "HTTPS proxy in front of the admin port and name it in --trusted-proxies"
)
_USE_TUNNEL: Final = (
    "Open the console as localhost on the node's machine or through an SSH tunnel "
    f"(ssh -L 9400:127.0.0.1:9400 HOST), or {_USE_HTTPS}."
)
_NEEDS_PRIVACY: Final = "Signing in needs loopback or HTTPS, because it sends a secret key."


class Browser(Struct, frozen=True, kw_only=True):
    """The sender of a request, and the address under which it has opened the console."""

    address: str  # empty if a trusted proxy withholds it
    scheme: str
    host: str  # in lower case; an IPv6 address has brackets
    port: int
    sign_in_refusal: str  # why the connection must not carry a secret key; empty if it may

    @property
    def origin(self) -> str:
        return f"{self.scheme}://{authority(self.scheme, self.host, self.port)}"


def authority(scheme: str, host: str, port: int) -> str:
    """Return the ``Host`` header that a browser sends, which omits the scheme's default port."""
    return host if port == DEFAULT_PORTS[scheme] else f"{host}:{port}"


def is_loopback_host(host: str) -> bool:
    """Whether ``host`` is a loopback address, or a name that DNS cannot redirect (RFC 6761)."""
    address = _parse_address(host)
    if address is None:
        return host == "localhost" or host.endswith(".localhost")
    return address.is_loopback


class OriginPolicy:
    """Identifies the browser behind a request, and rejects unknown host names."""

    def __init__(
        self,
        trusted_proxies: Iterable[str],
        *,
        listen_host: str,
        allows_http: bool = False,
        website_domains: tuple[str, ...] = (),
    ) -> None:
        self._website_domains = website_domains
        self._allows_http = allows_http
        self._proxies = TrustedProxies(trusted_proxies)
        self._listen_host = listen_host.lower()

    def identify(self, peer: Origin, headers: Mapping[str, str], *, is_http_1_0: bool) -> Browser:
        """``headers`` have lower-case names. Raises: ConsoleError."""
        found = _HOST.fullmatch(headers.get("host", "").lower())
        if found is None:
            raise ConsoleError(400, "The Host header is missing or malformed.")
        host = found[1]
        if host != self._listen_host and host_bucket(host.rstrip("."), self._website_domains):
            raise ConsoleError(
                403,
                f"A website at {host} would share the console's cookies. Open the console under a "
                "host name that is not below --website-domain.",
            )
        try:
            forwarded = self._proxies.client_behind(peer.address, peer.scheme, headers)
        except AccessDenied as error:
            raise ConsoleError(403, error.message) from error
        # With HTTPS, the browser has checked the host name against the certificate.
        if forwarded is None and peer.scheme != "https" and not self._is_own_host(host):
            raise ConsoleError(
                403,
                f"The console does not answer to the host name {host}, as a defence against DNS "
                f"rebinding. {_USE_TUNNEL}",
            )
        client = forwarded or peer
        if client.scheme == "https" or self._allows_http:
            refusal = ""
        elif forwarded is not None:
            refusal = (
                f"{_NEEDS_PRIVACY} The proxy reports plain HTTP: open the console with https://, "
                "and make the proxy set X-Forwarded-Proto."
            )
        # No browser speaks HTTP/1.0, but nginx does by default, and then adds no header.
        elif is_http_1_0 or any(name.startswith(_PROXY_HEADERS) for name in headers):
            refusal = (
                f"{_NEEDS_PRIVACY} This request came through a proxy at {peer.address} that SOS "
                "does not trust. Name the proxy in --trusted-proxies, and make it serve HTTPS and "
                "set X-Forwarded-For and X-Forwarded-Proto."
            )
        else:
            refusal = self._refusal_of_direct_http(peer.address, host)
        return Browser(
            address=client.address,
            scheme=client.scheme,
            host=host,
            port=int(found[2] or DEFAULT_PORTS[client.scheme]),
            sign_in_refusal=refusal,
        )

    def _is_own_host(self, host: str) -> bool:
        """DNS rebinding needs a name that another party controls, so every address is safe."""
        if self._allows_http:
            return True  # The node cannot know under which names its port is published.
        return not is_rebindable(host) or host == self._listen_host

    def _refusal_of_direct_http(self, address: str, host: str) -> str:
        if is_loopback_host(address) and (is_loopback_host(host) or host == self._listen_host):
            return ""
        if is_loopback_host(host):
            return (
                f"{_NEEDS_PRIVACY} You opened {host}, but the connection reaches SOS from "
                f"{address}, as it does through a container's published port. Allow that with "
                "--console-http true on a trusted network. Or run the container "
                "on the host's network (network_mode: host in Compose, or --network host) with "
                f"--admin 127.0.0.1:9400, or {_USE_HTTPS}."
            )
        return f"{_NEEDS_PRIVACY} {_USE_TUNNEL}"


def check_same_origin(
    browser: Browser, headers: Mapping[str, str], *, allows_http: bool = False
) -> None:
    """Reject an API request that a page of another origin has caused. Raises: ConsoleError.

    A SameSite cookie is not enough: the S3 port of the same host is the same site, and serves
    stored HTML.
    """
    if headers.get("sec-fetch-site", "none") not in ("same-origin", "none"):
        raise ConsoleError(403, "The console refuses requests from the pages of other origins.")
    # An untrusted proxy hides the scheme, but the browser has compared the origins itself.
    if allows_http and headers.get("sec-fetch-site") == "same-origin":
        return
    if headers.get("origin", browser.origin).lower() != browser.origin:
        raise ConsoleError(
            403,
            f"The console refuses requests from origins other than {browser.origin}. A proxy must "
            "pass the Host header unchanged, set X-Forwarded-Proto and be in --trusted-proxies.",
        )


def _parse_address(host: str) -> IPv4Address | IPv6Address | None:
    try:
        address = ip_address(host.strip("[]"))
    except ValueError:
        return None
    return address.ipv4_mapped or address if isinstance(address, IPv6Address) else address
