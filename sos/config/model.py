"""The effective configuration as values, and the few forms of text that stand for one. Pure.

Only ``config.py`` makes a ``Config``; composition roots see the whole, parts receive their own slice.
"""

from __future__ import annotations

import dataclasses
import hashlib
import re
from collections.abc import Mapping
from dataclasses import field
from typing import Any, Final

from sos.base.limits import (
    DEDUPE_ENTRIES,
    DISK_RESERVE_BYTES,
    GIB,
    JOURNAL_KEPT_BYTES_MIN,
    JOURNAL_SEGMENT_BYTES,
    MIB,
    ORPHAN_AGE_S_MIN,
    SCRUB_BYTES_S,
    UNLINK_DELAY_S,
)
from sos.base.text_input import split_list, trim
from sos.base.values import value

NAME_PATTERN: Final = re.compile(r"[a-z0-9-]{1,32}\Z")
ANY_HOSTS: Final = ("0.0.0.0", "::")  # noqa: S104 - told apart, not bound
_LABEL_CHARS_MAX: Final = 63  # RFC 1035 2.3.4; Python refuses to look up any other name
_SUMMARY_CHARS_MAX: Final = 200
_LOOPBACK_PATTERN: Final = re.compile(r"(127(\.\d+){3}|localhost|\[::1\]):", re.IGNORECASE)
_HOST_PATTERN: Final = re.compile(r"[A-Za-z0-9._:%-]+\Z")  # a name, IPv4, or IPv6 with its zone


@value()
class Address:
    """HOST:PORT; IPv6 hosts are written in brackets and kept without."""

    host: str
    port: int

    def __str__(self) -> str:
        return f"[{self.host}]:{self.port}" if ":" in self.host else f"{self.host}:{self.port}"


def is_loopback(address: str) -> bool:
    """Whether HOST:PORT, as it is written, means another place on each machine."""
    return _LOOPBACK_PATTERN.match(address) is not None


def reached_at(listen: Address, host: str) -> Address:
    """``listen`` as others dial it: where it binds every address of its machine, that is ``host``."""
    return Address(host=host, port=listen.port) if listen.host in ANY_HOSTS else listen


@value()
class Seed:
    """One entry of the seed list: a first member and its node-to-node address."""

    name: str
    address: Address


@value()
class NodeConfig:
    """Who this node is and where its parts listen."""

    data: str
    name: str
    seeds: tuple[Seed, ...]  # a cluster of one: just this node; with ``join`` alone: none
    address: Address  # what other nodes dial: --listen if that names a host, else its entry in the seed list
    listen: Address
    blob_listen: Address
    gateways: int
    memory_bytes: int = 4 * GIB  # what its processes may take together
    scrub_bytes_s: int = SCRUB_BYTES_S  # how fast the paced scrub reads
    resync_bytes_s: int = 128 * MIB  # the rate limit of resync
    join: tuple[Address, ...] = ()  # node addresses of a cluster to be admitted to


@value()
class S3Config:
    """The S3 listener. ``domain``: buckets are also served as BUCKET.domain; empty: path style only.

    ``superset``: also accept what the RFCs allow and AWS refuses (docs/s3-compatibility.md).
    ``new_bucket_acl``: enforced, a new bucket has no ACLs and blocks public access; open, neither.
    ``any_region``: accept signatures for every region name, not only for ``region``.
    ``compat``: aws or minio, the store to follow where the two differ.
    ``trusted_proxies``: networks in CIDR notation whose forwarding headers are believed.
    """

    listen: Address
    region: str
    domain: str
    superset: bool
    new_bucket_acl: str
    tls_cert: str
    tls_key: str
    any_region: bool = True
    compat: str = "aws"
    sigv2: bool = True
    trusted_proxies: tuple[str, ...] = ()


DOMAIN_FLAG: Final = "--s3-domain"


def common_settings(s3: S3Config) -> dict[str, str]:
    """By flag, what changes the answers to clients and is not the cluster's to say: `sos doctor` compares it."""
    return {
        DOMAIN_FLAG: s3.domain,
        "--s3-superset": "true" if s3.superset else "false",
        "--s3-new-bucket-acl": s3.new_bucket_acl,
        "--s3-any-region": "true" if s3.any_region else "false",
        "--s3-compat": s3.compat,
        "--s3-sigv2": "true" if s3.sigv2 else "false",
        "--trusted-proxies": _summary(s3.trusted_proxies),
    }


def _summary(networks: tuple[str, ...]) -> str:
    """The same text for the same set. Peers drop long values, so a long list becomes a digest."""
    text = ",".join(sorted(set(networks)))
    if len(text) <= _SUMMARY_CHARS_MAX:
        return text
    return f"{len(set(networks))} networks ({hashlib.sha256(text.encode()).hexdigest()[:12]})"


@value()
class AdminConfig:
    listen: Address


@value()
class MembershipConfig:
    """``admit``: auto, a node with ``join`` asks to become a member; manual, it waits for `sos member add`."""

    admit: str = "auto"


@value()
class Secrets:
    """Never printed, never on a command line, never in a child's environment."""

    root_access_key: str = field(default="", repr=False)
    root_secret_key: str = field(default="", repr=False)
    cluster_key: str = field(default="", repr=False)


@value()
class LogConfig:
    level: str


@value()
class Override:
    """Dial another address than the listed one: how tests cut a link between two nodes."""

    name: str
    address: Address


@value()
class TestConfig:
    """Seams for tests; everything but the default needs ``SOS_TEST_MODE=1``."""

    __test__ = False  # pytest collects classes of this name

    enabled: bool = False
    dial: tuple[Override, ...] = ()
    blob_dial: tuple[Override, ...] = ()
    orphan_age_s: float = ORPHAN_AGE_S_MIN
    sweep_period_s: float = 60.0
    unlink_delay_s: float = UNLINK_DELAY_S
    journal_kept_bytes: int = JOURNAL_KEPT_BYTES_MIN
    journal_segment_bytes: int = JOURNAL_SEGMENT_BYTES
    dedupe_entries: int = DEDUPE_ENTRIES  # the same on all nodes
    disk_reserve_bytes: int = DISK_RESERVE_BYTES
    wiped_away_s: float = 10.0  # protocols.md 1.6
    alone_s: float = 3.0  # members dial at least every two seconds whom they miss
    disk_calm_s: float = 600.0  # a second error of the disk within this keeps the node down as long
    stopped_reader_s: float = 30.0  # then a gateway that stays stopped is killed
    clock_file: str = ""  # seconds by which this node's wall clock is off; see clock.py
    failpoints: str = ""  # armed crash points; see failpoints.py


@value()
class Config:
    """The effective configuration of one node."""

    node: NodeConfig
    s3: S3Config
    admin: AdminConfig
    secrets: Secrets
    log: LogConfig
    test: TestConfig
    membership: MembershipConfig = MembershipConfig()
    warnings: tuple[str, ...] = ()  # logged once, at the start


# --- text ---
def parse_address(text: str) -> Address:
    """Raises: ValueError that says what is wrong."""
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
        raise ValueError("an IPv6 host stands in brackets: [::1]:9000")
    return Address(host=host, port=int(port))


def parse_listener(text: str) -> Address:
    """An address to bind: ``:PORT`` means every IPv4 address. Raises: ValueError."""
    text = trim(text)
    return parse_address(ANY_HOSTS[0] + text if re.fullmatch(r":\d+", text) else text)


def parse_http_listener(text: str) -> Address:
    """As ``parse_listener``, and also ``http://HOST:PORT/``. Raises: ValueError."""
    scheme, separator, rest = trim(text).partition("://")
    if not separator:
        return parse_listener(text)
    if scheme.lower() != "http":
        raise ValueError(
            "expected HOST:PORT or http://HOST:PORT; only the S3 port has HTTPS, "
            "which --s3-tls-cert turns on"
        )
    return parse_listener(rest.removesuffix("/"))


def parse_seeds(text: str) -> tuple[Seed, ...]:
    """Raises: ValueError that says what is wrong."""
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


def parse_addresses(text: str) -> tuple[Address, ...]:
    """Raises: ValueError that says what is wrong."""
    addresses = []
    for item in split_list(text):
        try:
            addresses.append(parse_address(item))
        except ValueError as error:
            raise ValueError(f"{item!r}: {error}") from error
    return tuple(addresses)


# --- handing down to child processes ---
def to_plain(config: Config) -> dict[str, Any]:
    """Plain values for a child process, secrets included: never written to a file or a log."""
    return dataclasses.asdict(config)


def from_plain(plain: Mapping[str, Any]) -> Config:
    """The value that ``to_plain`` took apart (lists instead of tuples are fine)."""
    node = plain["node"]
    s3 = dict(plain["s3"])
    s3.update(listen=Address(**s3["listen"]), trusted_proxies=tuple(s3["trusted_proxies"]))
    test = dict(plain["test"])
    for name in ("dial", "blob_dial"):
        test[name] = tuple(
            Override(name=row["name"], address=Address(**row["address"])) for row in test[name]
        )
    return Config(
        node=NodeConfig(
            data=node["data"],
            name=node["name"],
            seeds=tuple(
                Seed(name=row["name"], address=Address(**row["address"])) for row in node["seeds"]
            ),
            address=Address(**node["address"]),
            listen=Address(**node["listen"]),
            blob_listen=Address(**node["blob_listen"]),
            gateways=node["gateways"],
            memory_bytes=node["memory_bytes"],
            scrub_bytes_s=node["scrub_bytes_s"],
            resync_bytes_s=node["resync_bytes_s"],
            join=tuple(Address(**row) for row in node["join"]),
        ),
        s3=S3Config(**s3),
        admin=AdminConfig(listen=Address(**plain["admin"]["listen"])),
        secrets=Secrets(**plain["secrets"]),
        log=LogConfig(**plain["log"]),
        test=TestConfig(**test),
        membership=MembershipConfig(**plain["membership"]),
    )
