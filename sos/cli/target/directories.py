"""Chooses the data directory from which a command takes a node's addresses and root keys."""

import os
import re
import socket
import threading
from collections import deque
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Any, Final

import click
from msgspec import Struct

from sos.base.errors import ConfigProblems
from sos.base.text.text_input import trim
from sos.cli.minio_variables import Variables
from sos.config.addresses_file import FILE_NAME as ADDRESSES_NAME
from sos.config.addresses_file import NodeAddresses, read_addresses
from sos.config.drive_paths import RECORD_NAME, expand_paths, store_or_failed_drive
from sos.config.root_keys_file import FILE_NAME as ROOT_KEYS_NAME
from sos.host.background_call import BackgroundCall
from sos.host.filesystem import lookup
from sos.host.filesystem.user_files import read_file
from sos.host.running_nodes import running_directories
from sos.host.storage.atomic_file import decode_document
from sos.net.address import ANY_HOSTS, Address, is_loopback, parse_address

DEMO_STATE_FILE: Final = "demo.json"
# Commands also run on other systems than Linux, so they do not import the node's own readers.
_IDENTITY_NAME: Final = "identity"
_RESTORING_NAME: Final = "restoring"
_CONNECT_S_MAX: Final = 1.0
_DRIVE_WAIT_S: Final = 1.0
_CONTAINER_KEY: Final = "sos.container_directory"


def default_directory() -> str | None:
    """Return the directory that applies without ``--data``, if there is one."""
    if data := trim(os.environ.get("SOS_DATA", "")):
        return node_directory(os.path.expanduser(data))
    return container_directory()


def container_directory() -> str | None:
    """Return the directory of `sos minio server`, whose arguments `docker exec` cannot see.

    The search reads several paths in threads, so a command makes it only once.
    """
    context = click.get_current_context(silent=True)
    known = context.meta if context else {}
    if _CONTAINER_KEY not in known:
        known[_CONTAINER_KEY] = _find_container_directory()
    directory: str | None = known[_CONTAINER_KEY]
    return directory


def _find_container_directory() -> str | None:
    volumes = []
    with suppress(ConfigProblems):
        volumes = Variables(os.environ).take("VOLUMES").split()
    volumes = [re.sub(r"^https?://[^/]*", "", volume) for volume in volumes]
    bitnami = os.environ.get("MINIO_DATA_DIR") or "/bitnami/minio/data"
    candidates = [*volumes, *running_directories(), "/data", "/data{1...9}", bitnami]
    for data in map(_intact_drive, candidates):
        if (addresses := read_addresses(data)) and addresses.is_minio_server:
            return data
    return None


def _intact_drive(data: str) -> str:
    """Return ``data``, or the most complete drive of the range or the store that it names."""
    try:
        paths = expand_paths([data])
    except ConfigProblems:
        return data
    drives = _examine(paths)
    if len(paths) == 1 and not all(drives[0].completeness):
        drives += _examine(_drives_of_store(drives[0].data))
    best = max(drives, key=lambda drive: drive.completeness)
    return best.data if any(best.completeness) else store_or_failed_drive(data)


class _Drive(Struct, frozen=True):
    data: str
    completeness: tuple[bool, ...]


def _examine(paths: list[str]) -> list[_Drive]:
    """Read the drives in turn until one is complete. A hung drive does not hold up the next."""

    def read(path: str) -> _Drive:
        data = store_or_failed_drive(path)
        return _Drive(data, _completeness(data))

    unread = deque(paths)
    reads: list[BackgroundCall[_Drive]] = []
    progress = threading.Event()
    while True:
        progress.clear()
        drives = [running.result() for running in reads if running.is_done]
        if any(all(drive.completeness) for drive in drives) or len(drives) == len(paths):
            return drives
        if unread:
            reads.append(BackgroundCall(partial(read, unread.popleft()), progress.set))
        progress.wait(_DRIVE_WAIT_S)


def _completeness(data: str) -> tuple[bool, ...]:
    keys_path = os.path.join(data, ROOT_KEYS_NAME)
    has_keys = os.path.exists(keys_path)
    # A hung drive looks complete if its other files are cached. The command reads the keys later
    # without a time limit, so they are read here first, in a thread that can be abandoned.
    with suppress(ValueError):
        read_file(keys_path)
    return bool(read_addresses(data)), bool(cluster_of(data)), has_keys


def _drives_of_store(data: str) -> list[str]:
    """Return the paths in a drive's record, without those that now hold another store."""

    def layout(path: str) -> dict[str, Any]:
        return dict(_document(path, RECORD_NAME).get("layout", {}))

    own = layout(data)
    paths = [drive["path"] for drive in own.get("drives", ())]
    return [path for path in paths if layout(path).get("store_id") == own["store_id"]]


def cluster_of(data: str) -> str | None:
    """Return the id of the directory's cluster, "" if it has none yet, or None if it is unknown."""
    if os.path.exists(Path(data, _RESTORING_NAME)):
        return ""
    if not os.access(Path(data, _IDENTITY_NAME), os.R_OK):
        return None
    identity = _document(data, _IDENTITY_NAME)
    return str(identity.get("cluster_id") or identity.get("returned_cluster", ""))


def is_missing(data: str) -> bool:
    """Whether ``data`` does not exist. A path that cannot be examined may still be a node's."""
    try:
        os.stat(data)
    except OSError as error:
        return isinstance(error, FileNotFoundError | NotADirectoryError)
    return False


def is_unused(data: str) -> bool:
    """Whether ``data`` has none of a node's files, like a mistyped path or an unmounted drive."""
    try:
        return {ADDRESSES_NAME, ROOT_KEYS_NAME, _IDENTITY_NAME}.isdisjoint(os.listdir(data))
    except OSError as error:
        return not isinstance(error, PermissionError)


def _document(data: str, name: str) -> dict[str, Any]:
    with suppress(ValueError):
        return decode_document(read_file(os.path.join(data, name))) or {}
    return {}


def node_directory(data: str) -> str:
    """Return ``data``, one of a range of drives, or the first running node of `sos demo`."""
    if not os.path.exists(os.path.join(data, DEMO_STATE_FILE)):
        return _intact_drive(data)
    nodes = sorted(map(str, lookup.glob(Path(data), "n[1-9]")))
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
