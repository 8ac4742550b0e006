"""Passes the configuration and listening sockets from the supervisor to a child process.

Both travel as descriptors, so no secret appears on a command line or in an environment.
"""

import asyncio
import json
import mmap
import os
import socket
import sys
import time
from collections.abc import Awaitable, Callable, Mapping
from typing import Any, Final, NoReturn

import msgspec
from msgspec import Struct, field

from sos.base.limits import GATEWAY_STOP_S_MAX
from sos.base.reporting.telemetry import log
from sos.config.key_command import KEY_MEMORY_BYTES, new_key_memory
from sos.config.model import Config
from sos.host.filesystem.anchor import anchor_directory
from sos.host.filesystem.files import pread
from sos.host.memory.memory_file import new_memory_file
from sos.host.process.child import die_with_parent
from sos.host.process.signals import on_stop_order, on_stop_signal
from sos.link.address import Address, LinkAddress
from sos.link.disk_waits import WAITS_BYTES, new_waits_memory
from sos.link.position import PAGE_BYTES, Page, new_page
from sos.net.local_ports import LocalPorts
from sos.net.private_socket import PrivateAddress, descriptor_path
from sos.net.trust import add_authorities
from sos.node.drives.health import DriveHealth
from sos.status.drive_types import DriveStatus

# Every drive's node logs these at a start. The banner and the supervisor's events sum them up.
_ROUTINE_DRIVE_EVENTS: Final = (
    *("core.started", "core.formed", "core.gateway", "core.leader", "core.ready", "gateway.ready"),
    *("core.resync.started", "core.resync.done", "transport.connected", "transport.dial.failed"),
    *("formation.waiting", "formation.prepared", "formation.formed"),
    *("transport.disconnected", "node_tls.required"),
)
SHARED_BYTES: Final = 1024  # The position is at the start, and the disk waits are at the end.

assert PAGE_BYTES + WAITS_BYTES <= SHARED_BYTES


class Inheritance(Struct, frozen=True, kw_only=True):
    """Everything that a child process receives from its supervisor.

    - ``gateway`` is the index of a gateway.
    - ``sockets`` are keyed by role: "node" and "private-admin" for a core; "s3", "private-s3",
      "private-bulk" and "blob" for a gateway; "admin" for the admin process.
    - ``addresses`` lead the admin process to the private sockets, and a gateway to "private-admin".
    - ``link_token`` authenticates a gateway to its core. The core thus rejects the gateways of a
      second supervisor that was started on the same directory.
    - ``siblings`` is the descriptor for ``sos.host.gateway_locks`` if there are several gateways.
    - ``usage_file`` is the one for ``sos.host.memory.shared_usage``, which spans all drives.
    - ``position_page`` and ``waits_memory`` are the memory that the core shares with its gateways.
    - ``key_memory`` has the last result of --master-key-command. It outlives the core.
    - ``drives`` is set with several drives. The admin process then also gets "shared-admin".
    - ``local_ports`` leads to the sockets "local-node" and "local-blob" of the other drives.
    - A node in one process has no "node" or "blob" socket, and its own ``link`` and ``exit_now``.
    """

    config: Config
    gateway: int
    link_token: str
    sockets: dict[str, socket.socket]
    siblings: int | None = None
    usage_file: int | None = None
    addresses: dict[str, PrivateAddress] = {}
    position_page: Page = field(default_factory=new_page)
    waits_memory: memoryview = field(default_factory=new_waits_memory)
    key_memory: memoryview = field(default_factory=new_key_memory)
    drives: DriveHealth | None = None
    local_ports: LocalPorts | None = None
    link: Address | None = None
    exit_now: Callable[[int], NoReturn] = os._exit

    def link_address(self) -> Address:
        return self.link or LinkAddress(self.config.node.data)

    def note_start_progress(self) -> None:
        """Report to the supervisor of several drives that this one is still starting."""
        if self.drives and self.config.drive:
            self.drives.progressed_at[self.config.drive.index] = time.monotonic()

    def seen_drives(self) -> list[DriveStatus]:
        return [] if self.drives is None else self.drives.published()


def to_plain(config: Config) -> dict[str, Any]:
    """The configuration as JSON values. They include secrets, so never log or store them."""
    plain: dict[str, Any] = msgspec.to_builtins(config)
    return plain


def from_plain(plain: Mapping[str, Any]) -> Config:
    """The inverse of ``to_plain``."""
    return msgspec.convert(plain, Config)


def new_keys_file(config: Config) -> int | None:
    """Create the file behind ``Inheritance.key_memory``, if there is a key command."""
    if not config.secrets.master_key_command:
        return None
    descriptor = new_memory_file("sos-keys")
    os.write(descriptor, bytes(KEY_MEMORY_BYTES))
    return descriptor


def prepare(
    config: Config,
    *,
    gateway: int,
    sockets: Mapping[str, socket.socket],
    link_token: str,
    siblings: int | None = None,
    addresses: Mapping[str, int] | None = None,
    position_file: int | None = None,
    health_file: int | None = None,
    ports_file: int | None = None,
    keys_file: int | None = None,
) -> tuple[int, list[int]]:
    """Return the descriptor to put on the child's command line, and all descriptors to pass.

    The caller closes the first once the child runs. It is an in-memory file, so no secret reaches a
    disk.
    """
    descriptors = {role: listener.fileno() for role, listener in sockets.items()}
    addresses = dict(addresses or {})
    document = {
        "config": to_plain(config),
        "gateway": gateway,
        "link_token": link_token,
        "sockets": descriptors,
        "siblings": siblings,
        "addresses": addresses,
        "position_file": position_file,
        "health_file": health_file,
        "ports_file": ports_file,
        "keys_file": keys_file,
        "parent": os.getpid(),
    }
    memory = new_memory_file("sos-inheritance")
    os.write(memory, json.dumps(document).encode())
    passed = [memory, *descriptors.values(), *addresses.values()]
    files = (siblings, position_file, ports_file, health_file, keys_file)
    return memory, passed + [file for file in files if file is not None]


def receive(arguments: list[str]) -> Inheritance:
    """Read what ``prepare`` wrote, and arrange for this process to die with its parent."""
    if len(arguments) != 1 or not arguments[0].isdigit():
        sys.stderr.write("this module is started by `sos serve`\n")
        raise SystemExit(2)
    memory = int(arguments[0])
    size = os.fstat(memory).st_size
    document = json.loads(pread(memory, size, 0))
    os.close(memory)
    die_with_parent(document["parent"])
    config = from_plain(document["config"])
    log.set_format(config.log.format, routine=_ROUTINE_DRIVE_EVENTS if config.drive else ())
    anchor_directory(config.node.data)
    add_authorities(config.authorities)
    position_page, waits_memory = _map_shared(document["position_file"])
    return Inheritance(
        config=config,
        gateway=document["gateway"],
        link_token=document["link_token"],
        sockets={role: _adopt(descriptor) for role, descriptor in document["sockets"].items()},
        siblings=document.get("siblings"),
        usage_file=document.get("health_file" if config.drive else "siblings"),
        addresses={role: descriptor_path(file) for role, file in document["addresses"].items()},
        local_ports=LocalPorts(document["ports_file"]) if config.drive else None,
        position_page=position_page,
        waits_memory=waits_memory,
        key_memory=_map_keys(document["keys_file"]),
        drives=DriveHealth(document["health_file"]) if config.drive else None,
    )


async def until_signal[T](serve: Callable[[asyncio.Event], Awaitable[T]]) -> T:
    """Run a gateway with an event that SIGTERM sets."""
    stop = asyncio.Event()
    on_stop_signal(lambda _: stop.set())
    return await serve(stop)


async def until_stop_order[T](serve: Callable[[asyncio.Event], Awaitable[T]]) -> T:
    """Run a component that must outlive the gateways, with an event that the supervisor sets."""
    stop = asyncio.Event()
    on_stop_order(stop.set, wait_s=GATEWAY_STOP_S_MAX)
    return await serve(stop)


def _map_shared(descriptor: int | None) -> tuple[Page, memoryview]:
    if descriptor is None:
        return new_page(), new_waits_memory()
    try:
        whole = memoryview(mmap.mmap(descriptor, SHARED_BYTES))
        return mmap.mmap(descriptor, PAGE_BYTES), whole[-WAITS_BYTES:]
    finally:
        os.close(descriptor)


def _map_keys(descriptor: int | None) -> memoryview:
    if descriptor is None:
        return new_key_memory()
    try:
        return memoryview(mmap.mmap(descriptor, KEY_MEMORY_BYTES))
    finally:
        os.close(descriptor)


def _adopt(descriptor: int) -> socket.socket:
    listener = socket.socket(fileno=descriptor)
    os.set_inheritable(descriptor, False)  # A subprocess of the core must not keep the ports open.
    listener.setblocking(False)
    return listener
