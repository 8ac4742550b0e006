"""Chooses the data directory from which a command takes a node's addresses and root keys."""

from __future__ import annotations

import os
import socket
from contextlib import suppress
from pathlib import Path
from typing import Final

from sos.base.errors import ConfigProblems
from sos.base.text_input import trim
from sos.config.addresses_file import NodeAddresses, read_addresses
from sos.config.drive_paths import expand_paths
from sos.config.root_keys_file import FILE_NAME as ROOT_KEYS_NAME
from sos.net.address import ANY_HOSTS, Address, is_loopback, parse_address

DEMO_STATE_FILE: Final = "demo.json"
_CONNECT_S_MAX: Final = 1.0


def default_directory() -> str | None:
    """Return the directory that applies without ``--data``, if there is one."""
    if data := trim(os.environ.get("SOS_DATA", "")):
        return node_directory(os.path.expanduser(data))
    return container_directory()


def container_directory() -> str | None:
    """Return the directory of `sos minio server`, whose arguments `docker exec` cannot see."""
    volumes = os.environ.get("MINIO_VOLUMES", "").split()
    for data in map(_intact_drive, [*volumes, "/data", "/data{1...9}"]):
        if (addresses := read_addresses(data)) and addresses.is_minio_server:
            return data
    return None


def _intact_drive(data: str) -> str:
    """Return ``data``, or for a range such as ``/mnt/d{1...4}``, a drive with a node's files."""
    try:
        drives = list(filter(read_addresses, expand_paths([data])))
    except ConfigProblems:
        return data
    return max(drives, key=lambda one: os.path.exists(Path(one, ROOT_KEYS_NAME)), default=data)


def node_directory(data: str) -> str:
    """Return ``data``, one of a range of drives, or the first running node of `sos demo`."""
    if not os.path.exists(os.path.join(data, DEMO_STATE_FILE)):
        return _intact_drive(data)
    nodes = sorted(map(str, Path(data).glob("n[1-9]")))
    return next(filter(is_listening, nodes), os.path.join(data, "n1"))


def is_listening(data: str) -> bool:
    """Whether the admin port of the node in ``data`` accepts connections."""
    if addresses := read_addresses(data):
        address = parse_address(addresses.admin_address)
        with suppress(OSError):
            socket.create_connection((address.host, address.port), _CONNECT_S_MAX).close()
            return True
    return False


def is_admin_port(node: NodeAddresses, address: Address) -> bool:
    """Whether ``address`` is a local name for the admin port of ``node``."""
    own = parse_address(node.admin_address)
    aliases = ("localhost", *ANY_HOSTS) if is_loopback(node.admin_address) else ()
    return address.port == own.port and address.host in (own.host, *aliases)
