"""Chooses the data directory from which a command takes a node's addresses and root keys."""

from __future__ import annotations

import os
import socket
from contextlib import suppress
from pathlib import Path
from typing import Final
from urllib.parse import urlsplit

from sos.base.text_input import trim
from sos.config.addresses_file import read_addresses

DEMO_STATE_FILE: Final = "demo.json"
_CONNECT_S_MAX: Final = 1.0


def default_directory() -> str | None:
    """Return the directory that applies without ``--data``, if there is one."""
    if data := trim(os.environ.get("SOS_DATA", "")):
        return node_directory(os.path.expanduser(data))
    return container_directory()


def container_directory() -> str | None:
    """Return the directory of `sos minio server`, whose arguments `docker exec` cannot see."""
    for data in filter(None, [os.environ.get("MINIO_VOLUMES"), "/data"]):
        if (addresses := read_addresses(data)) and addresses.is_minio_server:
            return data
    return None


def node_directory(data: str) -> str:
    """Return ``data``, or for the directory of `sos demo`, that of its first running node."""
    if not os.path.exists(os.path.join(data, DEMO_STATE_FILE)):
        return data
    nodes = sorted(map(str, Path(data).glob("n[1-9]")))
    return next(filter(_is_listening, nodes), os.path.join(data, "n1"))


def _is_listening(data: str) -> bool:
    if addresses := read_addresses(data):
        url = urlsplit(addresses.admin_url)
        with suppress(OSError):
            socket.create_connection((url.hostname, url.port or 0), _CONNECT_S_MAX).close()
            return True
    return False
