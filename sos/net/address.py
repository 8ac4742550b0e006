"""Network addresses and their HOST:PORT text form. Pure."""

import re
from ipaddress import ip_address
from typing import Final

from msgspec import Struct

from sos.base.text.text_input import trim

ANY_HOSTS: Final = ("0.0.0.0", "::")  # noqa: S104 - compared, not bound
_LABEL_CHARS_MAX: Final = 63  # RFC 1035 section 2.3.4. Python refuses to resolve longer labels.
_LOOPBACK_PATTERN: Final = re.compile(r"(127(\.\d+){3}|localhost|\[::1\]):", re.IGNORECASE)
_HOST_PATTERN: Final = re.compile(r"[A-Za-z0-9._:%-]+\Z")  # A name, IPv4, or IPv6 with a zone.


class Address(Struct, frozen=True, kw_only=True):
    """A host and a port. An IPv6 host is stored without the brackets of its text form."""

    host: str
    port: int

    def __str__(self) -> str:
        return f"[{self.host}]:{self.port}" if ":" in self.host else f"{self.host}:{self.port}"


def is_loopback(address: str) -> bool:
    """Whether the text HOST:PORT is a loopback address. The host is not resolved."""
    return _LOOPBACK_PATTERN.match(address) is not None


def is_rebindable(host: str) -> bool:
    """Whether DNS can redirect the host of a URL: it is no address, nor localhost (RFC 6761)."""
    try:
        ip_address(host.strip("[]"))
    except ValueError:
        return not f".{host.lower()}".endswith(".localhost")
    return False


def reachable_address(listen: Address, host: str) -> Address:
    """The address at which peers reach a listener: ``host`` replaces a wildcard host."""
    return Address(host=host, port=listen.port) if listen.host in ANY_HOSTS else listen


def local_address(listen: Address) -> Address:
    return reachable_address(listen, "::1" if ":" in listen.host else "127.0.0.1")


def parse_address(text: str) -> Address:
    """Parse HOST:PORT. Raises: ValueError that names the cause."""
    host, colon, port = trim(text).rpartition(":")
    in_brackets = host.startswith("[") and host.endswith("]")
    host = host[1:-1] if in_brackets else host
    if (
        not colon
        or not _HOST_PATTERN.match(host)
        or not all(
            0 < len(label) <= _LABEL_CHARS_MAX for label in host.removesuffix(".").split(".")
        )
        or not port.isascii()
        or not port.isdigit()
        or not 0 < int(port) < 65536
    ):
        raise ValueError("expected HOST:PORT with a port from 1 to 65535")
    if ":" in host and not in_brackets:
        raise ValueError("an IPv6 host needs brackets, as in [::1]:9000")
    return Address(host=host, port=int(port))


def parse_listener(text: str) -> Address:
    """Parse an address to bind. ``:PORT`` means every IPv4 address. Raises: ValueError."""
    text = trim(text)
    return parse_address(ANY_HOSTS[0] + text if re.fullmatch(r":\d+", text) else text)


def split_scheme(text: str) -> tuple[str, str]:
    """Split ``[http[s]://]HOST:PORT[/]`` into the scheme, or "", and the rest.

    Raises: ValueError for another scheme.
    """
    scheme, separator, rest = trim(text).partition("://")
    if not separator:
        return "", scheme
    if scheme.lower() not in ("http", "https"):
        raise ValueError("expected HOST:PORT, http://HOST:PORT or https://HOST:PORT")
    return scheme.lower(), rest.removesuffix("/")


def parse_http_listener(text: str) -> Address:
    """Like ``parse_listener``, but also accept ``http://HOST:PORT/``. Raises: ValueError."""
    scheme, rest = split_scheme(text)
    if scheme == "https":
        raise ValueError("expected HOST:PORT or http://HOST:PORT; --s3-tls-cert turns on HTTPS")
    return parse_listener(rest)


ADMIN_DEFAULT: Final = Address(host="127.0.0.1", port=9400)  # of a node's admin port
