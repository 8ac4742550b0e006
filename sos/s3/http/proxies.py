"""The client behind trusted reverse proxies, from their forwarding headers. Pure.

Reads ``X-Forwarded-For`` with ``X-Forwarded-Proto``, and ``Forwarded`` (RFC 7239). Each proxy
appends the address of its own peer. A list is therefore read from the right, and ends at the first
address that is not a trusted proxy: the client may have written everything to the left of it.

A value that cannot be read refuses the request. Falling back to the proxy's address would grant
the proxy's rights, and falling back to no address would bypass a policy that denies an address.

If all addresses are trusted, the leftmost is the client. A missing address or scheme is taken from
the proxy's connection. A client given as ``unknown`` or ``_name`` has no ``aws:SourceIp``.
"""

import re
from collections.abc import Iterable, Iterator, Mapping
from functools import lru_cache
from ipaddress import IPv4Network, IPv6Address, IPv6Network, ip_address, ip_network
from typing import Final, NamedTuple

from msgspec import Struct

from sos.s3.errors import AccessDenied

_HOPS_MAX: Final = 32
_NODE_CHARS_MAX: Final = 100
_CACHED_NODES_MAX: Final = 4096
_IPV4_MAPPED: Final = IPv6Network("::ffff:0:0/96")
# WebSocket schemes are what some proxies report for a request with an Upgrade header.
_SCHEMES: Final = {"http": "http", "https": "https", "ws": "http", "wss": "https"}
_OBFUSCATED: Final = r"_[\w.-]+"  # RFC 7239, 6.3
_WITHHELD: Final = re.compile(f"unknown|{_OBFUSCATED}", re.ASCII | re.IGNORECASE)
_WITH_PORT: Final = re.compile(rf"(?:\[(.+)\]|([^:]+))(?::(?:\d{{1,5}}|{_OBFUSCATED}))?", re.ASCII)
# RFC 7239, 4. Proxies often omit the quotes around a value with a colon or brackets.
_PAIR: Final = re.compile(r'[ \t]*+(?:([\w-]++)=(?:"([^"\\]*+)"|([^\s";\\]++)))?[ \t]*+(?:;|\Z)')


class Origin(NamedTuple):
    """The address and the scheme of a client. The address is empty if a proxy withholds it."""

    address: str
    scheme: str


class _Report(Struct, frozen=True):
    """What one family of headers says about the client. ``None``: it says nothing about that."""

    address: str | None
    scheme: str | None


class TrustedProxies:
    """The networks whose forwarding headers count."""

    def __init__(self, networks: Iterable[str]) -> None:
        self._networks = tuple(map(_parse_network, networks))
        self._node = lru_cache(maxsize=_CACHED_NODES_MAX)(self._parse_node)

    def trusts(self, address: str) -> bool:
        return bool(address) and self._node(address)[1]

    def client_behind(
        self,
        peer_address: str,
        peer_scheme: str,
        headers: Mapping[str, str],
        *,
        is_private: bool = False,
    ) -> Origin | None:
        """The client of a forwarded request; ``None`` if the peer itself is the client.

        A peer on the node's private socket (``is_private``) has no address and is always trusted.
        Raises: AccessDenied if the headers of a trusted peer are malformed or contradictory.
        """
        addresses = headers.get("x-forwarded-for", "")
        schemes = headers.get("x-forwarded-proto", "")
        forwarded = headers.get("forwarded", "")
        if not (addresses or schemes or forwarded):
            return None
        if not (is_private or self.trusts(peer_address)):
            return None
        reports = []
        if addresses or schemes:
            reports.append(self._read_x_forwarded(addresses, schemes))
        if forwarded:
            reports.append(self._read_forwarded(forwarded))
        # Most proxies write one family and pass the other on from the client. Nothing shows which
        # is which, so a value counts only if the other family does not contradict it.
        named = {report.address for report in reports if report.address is not None}
        if len(named) > 1:
            raise AccessDenied(
                message="The X-Forwarded-For and Forwarded headers name different clients. "
                "The proxy must remove the header that it does not set."
            )
        is_secure = all((report.scheme or peer_scheme) == "https" for report in reports)
        return Origin(named.pop() if named else peer_address, "https" if is_secure else "http")

    def _read_x_forwarded(self, addresses: str, schemes: str) -> _Report:
        address = None
        hops = 0
        try:
            for node in _from_the_right(addresses):
                address, is_trusted = self._node(node)
                hops += 1
                if not is_trusted:
                    break
        except ValueError as error:
            raise _malformed("X-Forwarded-For", error) from error
        # Some proxies append a scheme and others overwrite it, so a scheme cannot be matched with
        # its hop. Every scheme that a trusted proxy may have written must be https.
        try:
            last = zip(range(max(hops, 1)), _from_the_right(schemes), strict=False)
            found = {_parse_scheme(text) for _, text in last}
        except ValueError as error:
            raise _malformed("X-Forwarded-Proto", error) from error
        return _Report(address, "http" if "http" in found else "https" if found else None)

    def _read_forwarded(self, header: str) -> _Report:
        address = scheme = None
        try:
            for element in _from_the_right(header):
                pairs = _parse_element(element)
                scheme = _parse_scheme(pairs["proto"]) if "proto" in pairs else None
                if "for" not in pairs:
                    return _Report(None if address is None else "", scheme)
                address, is_trusted = self._node(pairs["for"])
                if not is_trusted:
                    break
        except ValueError as error:
            raise _malformed("Forwarded", error) from error
        return _Report(address, scheme)

    def _parse_node(self, node: str) -> tuple[str, bool]:
        """The canonical address of a hop, and whether it is trusted. Raises: ValueError."""
        if len(node) > _NODE_CHARS_MAX:
            raise ValueError("expected an IP address")
        found = _WITH_PORT.fullmatch(node)
        host = (found[1] or found[2]) if found else node
        if _WITHHELD.fullmatch(host):
            return "", False
        try:
            address = ip_address(host)
        except ValueError as error:
            raise ValueError("expected an IP address") from error
        if isinstance(address, IPv6Address):
            address = address.ipv4_mapped or IPv6Address(int(address))  # without a zone
        return str(address), any(address in network for network in self._networks)


def _parse_network(text: str) -> IPv4Network | IPv6Network:
    """An IPv4-mapped network becomes IPv4, as addresses do."""
    network = ip_network(text)
    if isinstance(network, IPv6Network) and network.subnet_of(_IPV4_MAPPED):
        bits = network.prefixlen - _IPV4_MAPPED.prefixlen
        return IPv4Network((network.network_address.ipv4_mapped, bits))
    return network


def _from_the_right(header: str) -> Iterator[str]:
    """The elements of a list header, last first. Raises: ValueError after too many.

    Commas split also inside quotes. Otherwise a quote that the client left open would swallow the
    element that the proxy appended.
    """
    for count, element in enumerate(reversed(header.rsplit(",", _HOPS_MAX))):
        if count == _HOPS_MAX:
            raise ValueError(f"more than {_HOPS_MAX} hops")
        if element := element.strip(" \t"):
            yield element


def _parse_element(element: str) -> dict[str, str]:
    """The parameters of one ``Forwarded`` element, by lower-case name. Raises: ValueError."""
    pairs: dict[str, str] = {}
    position = 0
    while position < len(element):
        found = _PAIR.match(element, position)
        if found is None:
            raise ValueError("expected name=value")
        if found[1]:
            name = found[1].lower()
            if name in pairs:
                raise ValueError("a parameter is repeated")
            pairs[name] = found[2] or found[3] or ""
        position = found.end()
    return pairs


def _parse_scheme(text: str) -> str:
    scheme = _SCHEMES.get(text.lower())
    if scheme is None:
        raise ValueError("expected http or https")
    return scheme


def _malformed(name: str, error: ValueError) -> AccessDenied:
    return AccessDenied(message=f"The {name} header from a trusted proxy is malformed: {error}.")
