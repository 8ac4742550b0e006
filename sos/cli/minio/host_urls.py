"""Parses the URLs with which MinIO's command line lists hosts and their drives."""

import os
import re
from collections.abc import Sequence
from typing import Final

from sos.base.errors import ConfigProblems
from sos.config.drive_paths import DRIVES_MAX, expand_paths
from sos.net.address import ANY_HOSTS, Address, parse_address, split_scheme
from sos.raft.messages import MEMBERS_MAX

S3_PORT_DEFAULT: Final = 9000


def drives_by_host(urls: Sequence[str], default_port: int) -> dict[Address, list[str]]:
    """Return each host's drives from all pools, in the given order. Raises: ConfigProblems."""
    drives: dict[Address, list[str]] = {}
    for url in expand_paths(urls, MEMBERS_MAX * DRIVES_MAX):
        try:
            host, path = _parse(url, split_scheme(urls[0])[0], default_port)
        except ValueError as error:
            raise ConfigProblems([f"{url!r}: {error}"]) from error
        if path in drives.setdefault(host, []):
            raise ConfigProblems([f"{url!r} is listed twice"])
        drives[host].append(path)
    if len(drives) > MEMBERS_MAX:
        raise ConfigProblems([f"too many hosts are given: the limit is {MEMBERS_MAX}"])
    return drives


def _parse(url: str, first_scheme: str, default_port: int) -> tuple[Address, str]:
    scheme, rest = split_scheme(url)
    if not scheme or scheme != first_scheme:
        raise ValueError("give only http:// URLs, only https:// URLs, or only directories")
    host, _, path = rest.partition("/")
    path = os.path.normpath("/" + path.lstrip("/"))
    if path == "/" or re.search(r"[,\s]", path):
        raise ValueError("expected one directory after the host, as in http://minio{1...4}/data")
    if not re.search(r":\d+\Z", host):
        host += f":{default_port}"
    address = parse_address(host.lower())
    if address.host in ANY_HOSTS:
        raise ValueError("give the name or address at which the other hosts reach this host")
    return address, path
