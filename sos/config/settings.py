"""Every setting under its three names, with its default and how its text is read."""

from __future__ import annotations

import ipaddress
import re
from collections.abc import Callable
from dataclasses import dataclass
from fractions import Fraction
from typing import Any, Final

from sos.base.limits import MIB, SCRUB_BYTES_S
from sos.base.text_input import BYTE_ORDER_MARK, split_list
from sos.config.model import (
    NAME_PATTERN,
    Address,
    Override,
    Seed,
    TestConfig,
    parse_addresses,
    parse_http_listener,
    parse_listener,
    parse_seeds,
)

_REGION: Final = re.compile(r"[a-z0-9-]{1,32}")  # part of every signature's scope
_DOMAIN: Final = re.compile(r"[A-Za-z0-9-]{1,63}(\.[A-Za-z0-9-]{1,63})*")
_SIZE: Final = re.compile(
    r"(?P<number>[0-9]{1,30}(\.[0-9]{1,30})?)\s*((?P<prefix>[kmgt])(?P<binary>i)?)?(?P<byte>b)?",
    re.IGNORECASE,
)
_TRUE: Final = ("true", "yes", "on", "1")
_FALSE: Final = ("false", "no", "off", "0")


@dataclass(frozen=True, slots=True, kw_only=True)
class Setting:
    """One setting: ``key`` in the TOML file (section.name), SOS_NAME in the environment, a flag."""

    key: str
    flag: str  # without leading dashes
    parse: Callable[[str], Any]
    default: Any
    is_secret: bool = False
    is_test: bool = False
    is_path: bool = False
    keeps_blanks: bool = False  # ``parse`` gets the text untrimmed

    @property
    def env(self) -> str:
        return "SOS_" + self.flag.upper().replace("-", "_").replace(".", "_")


def _parse_name(text: str) -> str:
    if not NAME_PATTERN.match(text):
        raise ValueError("a node name has 1 to 32 characters of a-z, 0-9 and -")
    return text


def _parse_seed_list(text: str) -> tuple[Seed, ...]:
    """An empty list is a variable that was not set, never a wish for a cluster of one."""
    if not text.strip():
        raise ValueError("the list is empty; for a cluster of one leave it out")
    return parse_seeds(text)


def _parse_join(text: str) -> tuple[Address, ...]:
    """An empty list is a variable that was not set, never a wish for a cluster of its own."""
    if not text.strip():
        raise ValueError("the list is empty; name node addresses of the cluster to join")
    return parse_addresses(text)


def _one_of(*choices: str) -> Callable[[str], str]:
    def parse(text: str) -> str:
        if text.lower() not in choices:
            raise ValueError(f"expected {', '.join(choices[:-1])} or {choices[-1]}")
        return text.lower()

    return parse


def _parse_region(text: str) -> str:
    if not _REGION.fullmatch(text):
        raise ValueError("a region has 1 to 32 characters of a-z, 0-9 and -")
    return text


def _parse_domain(text: str) -> str:
    if text and not _DOMAIN.fullmatch(text):
        raise ValueError("expected a host name, as clients send it")
    return text.lower()


def _parse_gateways(text: str) -> int:
    count = int(text) if text.isascii() and text.isdigit() else 0
    if not 1 <= count <= 64:
        raise ValueError("expected a number from 1 to 64")
    return count


def _parse_level(text: str) -> str:
    return _one_of("debug", "info", "warning", "error")(
        "warning" if text.lower() == "warn" else text
    )


def _parse_bool(text: str) -> bool:
    if text.lower() not in _TRUE + _FALSE:
        raise ValueError("expected true or false (also yes or no, on or off, 1 or 0)")
    return text.lower() in _TRUE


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


def _parse_size(text: str) -> int:
    if not (match := _SIZE.fullmatch(text)):
        raise ValueError("expected a number of bytes, or a size such as 512MB or 1GiB")
    number, prefix = match["number"], (match["prefix"] or "").upper()
    if prefix and not match["binary"] and not match["byte"]:
        # Docker and systemd read 1G as 2**30, Kubernetes as 10**9.
        raise ValueError(f"the unit is ambiguous: write {number}{prefix}iB or {number}{prefix}B")
    if "." in number.removesuffix(".0") and not prefix:  # TOML reads 1e9 as 1000000000.0
        raise ValueError("expected a whole number of bytes, without separators")
    power = "KMGT".index(prefix) + 1 if prefix else 0
    size = int(Fraction(number) * (1024 if match["binary"] else 1000) ** power)
    if size == 0:
        raise ValueError("expected a number of bytes above zero")
    return size


def _parse_rate(text: str) -> int:
    return _parse_size(text.removesuffix("/s"))


def parse_root_secret(text: str) -> str:
    """Spaces stay: a cluster may have been formed with a secret that starts or ends with one."""
    return text.strip("\t\r\n" + BYTE_ORDER_MARK)


def _parse_seconds(text: str) -> float:
    seconds = float(text)
    if not 0 < seconds < 1e9:
        raise ValueError("expected a number of seconds")
    return seconds


def _parse_overrides(text: str) -> tuple[Override, ...]:
    return tuple(Override(name=seed.name, address=seed.address) for seed in parse_seeds(text))


def _setting(
    key: str, flag: str, parse: Callable[[str], Any], default: object, **more: bool
) -> Setting:
    return Setting(key=key, flag=flag, parse=parse, default=default, **more)


_TEST_DEFAULTS: Final = TestConfig()
SETTINGS: Final = (
    _setting("node.data", "data", str, "", is_path=True),
    _setting("node.name", "name", _parse_name, ""),
    _setting("node.seeds", "seeds", _parse_seed_list, ()),
    _setting("node.join", "join", _parse_join, ()),
    _setting("node.listen", "listen", parse_listener, None),
    _setting("node.blob_listen", "blob-listen", parse_listener, None),
    _setting("node.gateways", "gateways", _parse_gateways, None),
    _setting("node.memory_bytes", "memory-bytes", _parse_size, None),
    _setting("node.scrub_bytes_s", "scrub-bytes-s", _parse_rate, SCRUB_BYTES_S),
    _setting("node.resync_bytes_s", "resync-bytes-s", _parse_rate, 128 * MIB),
    _setting("s3.listen", "s3", parse_http_listener, Address(host="127.0.0.1", port=9000)),
    _setting("s3.region", "region", _parse_region, None),
    _setting("s3.any_region", "s3-any-region", _parse_bool, None),
    _setting("s3.domain", "s3-domain", _parse_domain, ""),
    _setting("s3.superset", "s3-superset", _parse_bool, None),
    _setting("s3.new_bucket_acl", "s3-new-bucket-acl", _one_of("enforced", "open"), None),
    _setting("s3.compat", "s3-compat", _one_of("aws", "minio"), "aws"),
    _setting("s3.sigv2", "s3-sigv2", _parse_bool, True),
    _setting("s3.trusted_proxies", "trusted-proxies", _parse_networks, ()),
    _setting("s3.tls_cert", "s3-tls-cert", str, "", is_path=True),
    _setting("s3.tls_key", "s3-tls-key", str, "", is_path=True),
    _setting("admin.listen", "admin", parse_http_listener, Address(host="127.0.0.1", port=9400)),
    _setting("secrets.root_access_key", "root-access-key", str, "", is_secret=True),
    _setting(
        "secrets.root_secret_key",
        "root-secret-key",
        parse_root_secret,
        "",
        is_secret=True,
        keeps_blanks=True,
    ),
    _setting("secrets.cluster_key", "cluster-key", str, "", is_secret=True, keeps_blanks=True),
    _setting("secrets.cluster_key_file", "cluster-key-file", str, "", is_path=True),
    _setting("membership.admit", "membership-admit", _one_of("auto", "manual"), "auto"),
    _setting("log.level", "log-level", _parse_level, "info"),
    _setting("test.enabled", "test-mode", _parse_bool, False),
    _setting("test.dial", "dial", _parse_overrides, (), is_test=True),
    _setting("test.blob_dial", "blob-dial", _parse_overrides, (), is_test=True),
    _setting("test.failpoints", "failpoints", str, "", is_test=True),
    *(
        _setting(f"test.{name}", f"test-{name.replace('_', '-')}", parse, default, is_test=True)
        for name, parse, default in (
            ("orphan_age_s", _parse_seconds, _TEST_DEFAULTS.orphan_age_s),
            ("sweep_period_s", _parse_seconds, _TEST_DEFAULTS.sweep_period_s),
            ("unlink_delay_s", _parse_seconds, _TEST_DEFAULTS.unlink_delay_s),
            ("journal_kept_bytes", _parse_size, _TEST_DEFAULTS.journal_kept_bytes),
            ("journal_segment_bytes", _parse_size, _TEST_DEFAULTS.journal_segment_bytes),
            ("dedupe_entries", _parse_size, _TEST_DEFAULTS.dedupe_entries),
            ("disk_reserve_bytes", _parse_size, _TEST_DEFAULTS.disk_reserve_bytes),
            ("wiped_away_s", _parse_seconds, _TEST_DEFAULTS.wiped_away_s),
            ("alone_s", _parse_seconds, _TEST_DEFAULTS.alone_s),
            ("disk_calm_s", _parse_seconds, _TEST_DEFAULTS.disk_calm_s),
            ("stopped_reader_s", _parse_seconds, _TEST_DEFAULTS.stopped_reader_s),
            ("clock_file", str, _TEST_DEFAULTS.clock_file),
        )
    ),
)
