"""The formats of setting values: how each is parsed, and how help shows it. Pure.

Every parser raises ValueError with a message that says what it expected.
"""

import ipaddress
import re
from collections.abc import Callable
from contextlib import suppress
from typing import Final

from msgspec import Struct

from sos.base.limits import JOURNAL_KEPT_BYTES_MAX, JOURNAL_SEGMENT_BYTES, MIB
from sos.base.names.bucket_names import check_bucket_name, split_bucket_path
from sos.base.text.text_input import split_list
from sos.base.text.units import parse_size
from sos.config.secret_text import parse_root_secret, parse_token
from sos.net.address import (
    Address,
    parse_address,
    parse_http_listener,
    parse_listener,
    split_scheme,
)

NAME_PATTERN: Final = re.compile(r"[a-z0-9-]{1,32}\Z")
_REGION: Final = re.compile(r"[A-Za-z0-9_-]{1,64}")  # Part of every SigV4 scope.
# The catalog must accept every zone that this accepts (``sos.catalog.schema.replicas.placement``).
ZONE_PATTERN: Final = re.compile(r"[A-Za-z0-9][A-Za-z0-9._-]{0,62}")
_DOMAIN: Final = re.compile(r"[A-Za-z0-9_-]{1,63}(\.[A-Za-z0-9_-]{1,63})*")
_PUBLIC_URL: Final = re.compile(
    rf"https?://({_DOMAIN.pattern}|\[(?P<ipv6>[0-9a-f:.]+)\])(:(?P<port>[0-9]{{1,5}}))?"
)

_CERTIFICATE_NAME: Final = re.compile(
    r"(?=.{1,253}\Z)(?![\d.]+\Z)(\*\.)?[\w-]{1,63}(\.[\w-]{1,63})*", re.ASCII
)
_HOSTS_MAX: Final = 100
_BUCKETS_MAX: Final = 1000
_TRUE: Final = ("true", "yes", "on", "1")
_FALSE: Final = ("false", "no", "off", "0")


class Format(Struct, frozen=True):
    """A kind of value. ``placeholder`` stands for the value in ``--help``."""

    placeholder: str
    parse: Callable[[str], object]
    is_path: bool = False  # The loader expands ``~`` before parsing.
    keeps_blanks: bool = False  # ``parse`` receives the text untrimmed.
    is_list: bool = False
    accumulates: bool = False  # A repeated flag extends the list instead of replacing it.
    is_size: bool = False  # Help shows the default with a unit.


class Seed(Struct, frozen=True, kw_only=True):
    """A node name and its node-to-node address, as in an entry of ``--seeds``."""

    name: str
    address: Address


def one_of(*choices: str) -> Format:
    """The format of a choice among lower-case words. Input may be in any case."""

    def parse(text: str) -> str:
        if text.lower() not in choices:
            raise ValueError(f"expected {', '.join(choices[:-1])} or {choices[-1]}")
        return text.lower()

    return Format("|".join(choices), parse)


def parse_seeds(text: str) -> tuple[Seed, ...]:
    """Parse a list of NAME=HOST:PORT."""
    seeds = []
    for item in split_list("=".join(part.strip() for part in text.split("="))):
        name, equals, address = item.partition("=")
        if not equals or not NAME_PATTERN.match(name):
            raise ValueError(f"{item!r} is not NAME=HOST:PORT (names: a-z, 0-9 and -, at most 32)")
        try:
            seeds.append(Seed(name=name, address=parse_address(address)))
        except ValueError as error:
            raise ValueError(f"{item!r}: {error}") from error
    return tuple(seeds)


def _parse_seed_list(text: str) -> tuple[Seed, ...]:
    """Reject an empty list: an unset shell variable must not form a cluster of one."""
    if not text.strip():
        raise ValueError("the list is empty; for a cluster of one leave it out")
    return parse_seeds(text)


def _parse_join(text: str) -> tuple[Address, ...]:
    """Reject an empty list: an unset shell variable must not form a new cluster."""
    if not text.strip():
        raise ValueError("the list is empty; name node addresses of the cluster to join")
    addresses = []
    for item in split_list(text):
        try:
            addresses.append(parse_address(item))
        except ValueError as error:
            raise ValueError(f"{item!r}: {error}") from error
    return tuple(addresses)


def _parse_admin_listener(text: str) -> tuple[str, Address]:
    """Return the scheme, or "", and the address.

    Commands read SOS_ADMIN too, so ``sos.config.assembly`` checks that the scheme matches the
    port's TLS settings.
    """
    scheme, rest = split_scheme(text)
    return scheme, parse_listener(rest)


def _parse_level(text: str) -> object:
    level = "warning" if text.lower() == "warn" else text
    return one_of("debug", "info", "warning", "error").parse(level)


def _parse_name(text: str) -> str:
    if not NAME_PATTERN.match(text):
        raise ValueError("a node name has 1 to 32 characters of a-z, 0-9 and -")
    return text


def _parse_zone(text: str) -> str:
    if text and not ZONE_PATTERN.fullmatch(text):
        raise ValueError(
            "a zone has 1 to 63 of A-Z, a-z, 0-9, . _ - and starts with a letter or digit"
        )
    return text


def _parse_region(text: str) -> str:
    if not _REGION.fullmatch(text):
        raise ValueError("a region has 1 to 64 characters of A-Z, a-z, 0-9, _ and -")
    return text


def _parse_domain(text: str) -> str:
    """Parse a list of domains, and put the longest first: a shorter one may be its suffix."""
    domains = {domain.strip() for domain in text.lower().split(",")}
    if text and not all(map(_DOMAIN.fullmatch, domains)):
        raise ValueError("expected a host name, as clients send it, or several with commas")
    return ",".join(sorted(domains, key=lambda domain: (-len(domain), domain)))


def parse_certificate_host(text: str) -> str:
    """An address, or a host name that may start with ``*.``. Raises: ValueError."""
    host = text.lower().strip("[]").partition("%")[0] if ":" in text else text.lower()
    with suppress(ValueError):
        if not (address := ipaddress.ip_address(host)).is_unspecified:
            return str(address)
    if not _CERTIFICATE_NAME.fullmatch(host):
        raise ValueError(f"expected a host name or an address without a port, not {text!r}")
    return host


def _parse_hosts(text: str) -> tuple[str, ...]:
    hosts = split_list(text)
    if len(hosts) > _HOSTS_MAX:
        raise ValueError(f"expected at most {_HOSTS_MAX} names")
    return tuple(map(parse_certificate_host, hosts))


def _parse_buckets(text: str) -> tuple[str, ...]:
    names = tuple(dict.fromkeys(map(_parse_bucket, split_list(text))))
    if len(names) > _BUCKETS_MAX:
        raise ValueError(f"expected at most {_BUCKETS_MAX} buckets")
    return names


def _parse_bucket(text: str) -> str:
    name, path = split_bucket_path(text)
    check_bucket_name(name)
    if path:
        raise ValueError(f"{text!r} has a path after the bucket's name: write {name}")
    return name


def _parse_public_url(text: str) -> str:
    """A path is refused, because a proxy that removes it would invalidate the signature."""
    url = text.lower().removesuffix("/")
    found = _PUBLIC_URL.fullmatch(url)
    if text and found is None:
        raise ValueError("expected http://HOST[:PORT] or https://HOST[:PORT], without a path")
    if found is not None:
        if not 0 < int(found["port"] or 1) < 65536:
            raise ValueError("expected a port from 1 to 65535")
        if found["ipv6"]:
            ipaddress.IPv6Address(found["ipv6"])
    return url


def _parse_gateways(text: str) -> int:
    count = int(text) if text.isascii() and text.isdigit() else 0
    if not 1 <= count <= 64:
        raise ValueError("expected a number from 1 to 64")
    return count


def _parse_bool(text: str) -> bool:
    if text.lower() not in _TRUE + _FALSE:
        raise ValueError("expected true or false (also yes or no, on or off, 1 or 0)")
    return text.lower() in _TRUE


def _parse_directories(text: str) -> tuple[str, ...]:
    paths = tuple(text.split(",")) if text else ()
    if not all(path and path.isprintable() for path in paths):
        raise ValueError("expected paths separated by commas, without control characters")
    return paths


def _parse_networks(text: str) -> tuple[str, ...]:
    return tuple(_parse_network(item) for item in split_list(text))


def _parse_network(text: str) -> str:
    try:
        interface = ipaddress.ip_interface(text)
    except ValueError:
        raise ValueError(f"{text!r} is not an IP address or a network such as 10.0.0.0/8") from None
    if int(interface.ip) != int(interface.network.network_address):
        raise ValueError(
            f"{text!r} is ambiguous: write {interface.ip} for one proxy, "
            f"or {interface.network} for its whole network"
        )
    return str(interface.network)


def _parse_rate(text: str) -> int:
    return parse_size(text.removesuffix("/s"))


def _parse_resync_rate(text: str) -> int:
    """Parse a rate in bytes per second, which must be at least 1 MiB."""
    if (rate := _parse_rate(text)) < MIB:
        raise ValueError("expected at least 1MiB per second")
    return rate


def _parse_journal_size(text: str) -> int:
    if not JOURNAL_SEGMENT_BYTES <= (size := parse_size(text)) <= JOURNAL_KEPT_BYTES_MAX:
        raise ValueError("expected a size from 64MiB to 8GiB")
    return size


def _parse_seconds(text: str) -> float:
    seconds = float(text)
    if not 0 < seconds < 1e9:
        raise ValueError("expected a number of seconds")
    return seconds


TEXT: Final = Format("TEXT", str)
COMMAND: Final = Format("COMMAND", str)
BOOLEAN: Final = Format("true|false", _parse_bool)
SECONDS: Final = Format("SECONDS", _parse_seconds)
SIZE: Final = Format("SIZE", parse_size, is_size=True)
RATE: Final = Format("SIZE", _parse_rate, is_size=True)
RESYNC_RATE: Final = Format("SIZE", _parse_resync_rate, is_size=True)
JOURNAL_SIZE: Final = Format("SIZE", _parse_journal_size, is_size=True)
FILE: Final = Format("FILE", str, is_path=True)
DIRECTORY: Final = Format("DIR", str, is_path=True)
DIRECTORY_LIST: Final = Format(
    "DIR,...", _parse_directories, is_path=True, is_list=True, accumulates=True
)
LISTENER: Final = Format("HOST:PORT", parse_listener)
HTTP_LISTENER: Final = Format("HOST:PORT", parse_http_listener)
ADMIN_LISTENER: Final = Format("HOST:PORT", _parse_admin_listener)
TOKEN: Final = Format("SECRET", parse_token)
NODE_NAME: Final = Format("NAME", _parse_name)
ZONE: Final = Format("NAME", _parse_zone)
REGION: Final = Format("NAME", _parse_region)
DOMAIN: Final = Format("DOMAIN", _parse_domain)
PUBLIC_URL: Final = Format("URL", _parse_public_url)
GATEWAY_COUNT: Final = Format("N", _parse_gateways)
LOG_LEVEL: Final = Format("LEVEL", _parse_level)
SEED_LIST: Final = Format("NAME=HOST:PORT,...", _parse_seed_list, is_list=True)
JOIN_LIST: Final = Format("HOST:PORT,...", _parse_join, is_list=True)
DIAL_LIST: Final = Format("NAME=HOST:PORT,...", parse_seeds, is_list=True)
NETWORK_LIST: Final = Format("CIDR,...", _parse_networks, is_list=True, accumulates=True)
HOST_LIST: Final = Format("HOST,...", _parse_hosts, is_list=True, accumulates=True)
BUCKET_LIST: Final = Format("NAME,...", _parse_buckets, is_list=True, accumulates=True)
ROOT_SECRET: Final = Format("SECRET", parse_root_secret, keeps_blanks=True)
CLUSTER_KEY: Final = Format("SECRET", str, keeps_blanks=True)
