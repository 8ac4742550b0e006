"""Chooses the HTTP proxy for an S3 store from the usual variables. Pure.

``all_proxy`` is not read. Connections to the admin port never use a proxy.
"""

import ipaddress
from base64 import b64encode
from collections.abc import Mapping

from msgspec import Struct
from yarl import URL

from sos.base.errors import StartRefused
from sos.base.text.redaction import repr_without
from sos.base.text.text_input import split_list, trim


class Proxy(Struct, frozen=True):
    """A forward proxy. Its password is in ``headers``, so messages may quote ``url``."""

    url: URL
    variable: str
    headers: Mapping[str, str]

    __repr__ = repr_without("headers")

    @property
    def advice(self) -> str:
        return f"check the proxy {self.url} in {self.variable}, or add the store to NO_PROXY"


def choose_proxy(store: URL, environ: Mapping[str, str]) -> Proxy | None:
    """Return the proxy for ``store``, or None for a direct connection. Raises: StartRefused."""
    variable, text = _lookup(environ, f"{store.scheme}_proxy")
    exceptions = split_list(_lookup(environ, "no_proxy")[1].lower())
    if not text or any(_matches(store, entry) for entry in exceptions):
        return None
    url = _parse(text)
    if _is_loopback(store) and not (url and _is_loopback(url)):
        return None  # A proxy on another machine cannot reach this store.
    if url is None:
        raise StartRefused(
            f"{variable} does not name an HTTP proxy: use http://[USER:PASSWORD@]HOST:PORT, or add"
            " the store to NO_PROXY"
        )
    headers = {}
    if url.user or url.password:
        login = f"{url.user or ''}:{url.password or ''}".encode()
        headers["proxy-authorization"] = f"Basic {b64encode(login).decode()}"
    return Proxy(url.origin(), variable, headers)


def _lookup(environ: Mapping[str, str], name: str) -> tuple[str, str]:
    variable = name if name in environ else name.upper()
    return variable, trim(environ.get(variable, ""))


def _parse(text: str) -> URL | None:
    try:
        url = URL(text if "://" in text else f"http://{text}")
        host = (url.raw_host or "").encode("idna")
    except ValueError:
        return None
    return url if host and url.scheme in ("http", "https") else None


def _is_loopback(url: URL) -> bool:
    return any(_matches(url, entry) for entry in ("localhost", "127.0.0.0/8", "::1"))


def _matches(url: URL, entry: str) -> bool:
    """Whether ``entry``, which is a network, a domain with an optional port, or *, covers a URL."""
    host = url.raw_host or ""
    entry = entry.removesuffix(f":{url.port}").strip("[]")
    try:
        return ipaddress.ip_address(host) in ipaddress.ip_network(entry, strict=False)
    except ValueError:
        return entry == "*" or f".{host}".endswith(f".{entry.lstrip('*.')}")
