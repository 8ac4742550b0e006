"""Acquires the ports and data directory of a node, and starts its processes.

The core and gateway modules are imported only after the ports and directory have passed their
checks. Children must be started from the main thread, because the parent-death signal fires when
the starting thread exits.

The processes share the supervisor's memory until they write to it. Before its first fork, the
supervisor therefore imports their code, initialises the TLS libraries, freezes the garbage
collector and fills the gaps in the heap. Reference counts still make the core and each gateway copy
about a third of those pages.
"""

import errno
import os
import secrets
import socket
import subprocess
from collections.abc import Iterator, Mapping, Sequence
from contextlib import ExitStack, suppress
from typing import Final, Protocol

from msgspec import Struct

from sos.base.errors import StartRefused
from sos.base.reporting.telemetry import log
from sos.cluster.bootstrap.identity import PARTS
from sos.cluster.disks.enrolment import check_new_flags
from sos.config.drive_paths import is_drive
from sos.config.model import Config, secret_variables
from sos.host.filesystem import files
from sos.host.imports import preload
from sos.host.memory.memory_file import new_memory_file
from sos.host.process.child import child_command
from sos.host.process.fork import Process, can_fork, fork_main
from sos.host.storage.io_errors import refusing_unreadable, start_refusal
from sos.host.storage.volumes import existing_parent, mount_id
from sos.net.address import Address
from sos.net.binding import open_listener, reachable_wildcard, wait_for_own_name
from sos.net.local_ports import LocalPorts
from sos.net.private_socket import open_private_socket
from sos.node.startup.inheritance import SHARED_BYTES, new_keys_file, prepare

_PORT_RELEASE_S: Final = 5.0
_OWN_NAME_IP: Final = "127.0.1.1"  # Debian maps the machine's own name to this address.
PORT_FLAGS: Final = {"s3": "--s3", "admin": "--admin", "node": "--listen", "blob": "--blob-listen"}
_GATEWAY_PORTS: Final = ("s3", "website", "private-s3", "private-bulk", "blob", "local-blob")
PRIVATE_SOCKETS: Final = ("private-s3", "private-bulk", "private-admin")
_CORE_MODULE: Final = "sos.node.core_main"
_GATEWAY_MODULE: Final = "sos.node.gateway"
_ADMIN_MODULE: Final = "sos.node.admin_main"
# The names that `ps` shows.
_PROCESS_NAMES: Final = {
    _CORE_MODULE: "sos.core",
    _GATEWAY_MODULE: "sos.gateway",
    _ADMIN_MODULE: "sos.admin",
}


class SharedPorts(Struct, frozen=True):
    """The listeners that the nodes of all drives share, and the memory of their ``DriveHealth``."""

    s3: socket.socket
    admin: socket.socket
    health_file: int
    local: LocalPorts
    website: socket.socket | None = None
    keys_file: int | None = None  # All drives use the result of one run of the key command.

    @property
    def listeners(self) -> dict[str, socket.socket]:
        """The sockets by their role in a node."""
        website = {"website": self.website} if self.website else {}
        return {"s3": self.s3, "shared-admin": self.admin, **website}


class Launcher(Protocol):
    """Starts a node's processes. The simulator has its own implementation."""

    def open(self) -> None:
        """Bind every port and prepare the data directory. Idempotent. Raises: StartRefused."""

    def start_core(self) -> Process:
        """Raises: OSError."""

    def start_gateway(self, number: int) -> Process:
        """Start a gateway for the most recently started core. Raises: OSError."""

    def start_admin(self) -> Process:
        """Raises: OSError."""

    def refuse_clients(self) -> None:
        """Close the gateways' listeners. Once they close theirs too, new clients are refused."""

    def close(self) -> None:
        """Release all ports."""

    def remove_new_directory(self) -> None:
        """Remove the data directory if this start created it and it is still empty."""


class SystemLauncher:
    """The ``Launcher`` of real processes."""

    def __init__(
        self,
        config: Config,
        *,
        log_path: str | None = None,
        flags: Mapping[str, str] = PORT_FLAGS,
        shared: SharedPorts | None = None,
    ) -> None:
        """``flags`` maps each port's role to the flag that error messages suggest for it."""
        self._config = config
        self._log_path = log_path
        self._flags = flags
        self._shared = shared
        self._sockets: dict[str, socket.socket] = {}
        self._addresses: dict[str, int] = {}  # The descriptors of the private sockets' addresses.
        self._published = ExitStack()  # The entries in ``LocalPorts``, and their addresses.
        self._link_token = ""
        self._siblings: int | None = None
        self._position_file: int | None = None
        # ``close`` keeps this file, because a restarted node needs the keys of the last rotation.
        self._keys_file = shared.keys_file if shared else None
        self._is_new = False  # Whether ``open`` created the data directory.

    def open(self) -> None:
        if self._sockets:
            return
        self.open_ports()
        try:
            for role in PRIVATE_SOCKETS:
                self._sockets[role], self._addresses[role] = _open_private_socket(self._config)
        except StartRefused:
            self.close()
            raise

    def open_ports(self) -> dict[str, socket.socket]:
        """Bind the public ports, create the data directory, and return the listeners by role.

        Raises: StartRefused.
        """
        config = self._config
        node = config.node
        check_drive_record(config)
        if self._shared is not None:
            self._sockets = {
                role: listener.dup() for role, listener in self._shared.listeners.items()
            }
            self._open_local_ports(self._shared.local)
        for warning in config.warnings:
            log.warning("config.warning", text=warning)
        for address in own_addresses(config):
            wait_for_own_name(address)
        # After a kill, an old gateway holds its ports until its last disk call returns. A service
        # manager may restart the node sooner than that.
        patience_s = _PORT_RELEASE_S if os.path.exists(config.node.data) else 0.0
        try:
            for role, address, purpose in public_ports(config):
                self._sockets[role] = self._sockets.get(role) or open_listener(
                    address,
                    purpose=purpose,
                    flag=self._flags.get(role, f"--{role}"),
                    patience_s=patience_s,
                    dual_stack_ports=config.dual_stack_ports,
                )
            if "node" in self._sockets:
                check_reachable(config, self._sockets["node"])
            check_new_flags(node)
            self._is_new = prepare_directory(config.node.data)
        except StartRefused:
            self.close()
            raise
        return self._sockets

    def _open_local_ports(self, ports: LocalPorts) -> None:
        """Open the local sockets through which the other drives reach this node.

        Call this before the TCP ports open. Otherwise another drive may connect by TCP, and keep
        that connection.
        """
        node = self._config.node
        for role, address in (("local-node", node.listen), ("local-blob", node.blob_listen)):
            if (opened := _open_temporary_socket(self._config)) is None:
                text = "drives use TCP, which is slower: make /dev/shm or TMPDIR writable"
                log.warning("config.warning", text=text)
                return
            self._sockets[role], private_address = opened
            self._published.callback(os.close, private_address)
            ports.publish(address.host, address.port, private_address)
            self._published.callback(ports.withdraw, address.port)

    def start_core(self) -> Process:
        self._link_token = secrets.token_hex(16)
        if self._position_file is None:
            self._position_file = new_memory_file("sos-position")
        os.ftruncate(self._position_file, SHARED_BYTES)
        if self._keys_file is None:
            self._keys_file = new_keys_file(self._config)
        return self._start(_CORE_MODULE, 0, ("node", "local-node", "private-admin"))

    def start_gateway(self, number: int) -> Process:
        if self._siblings is None and self._config.node.gateways > 1:
            self._siblings = new_memory_file("sos-siblings")
        addresses = {"private-admin": self._addresses["private-admin"]}
        return self._start(_GATEWAY_MODULE, number, _GATEWAY_PORTS, self._siblings, addresses)

    def start_admin(self) -> Process:
        roles = ("admin", "shared-admin") if self._shared else ("admin",)
        return self._start(_ADMIN_MODULE, 0, roles, addresses=self._addresses)

    def refuse_clients(self) -> None:
        for role in self._sockets.keys() & _GATEWAY_PORTS:
            self._sockets.pop(role).close()

    def close(self) -> None:
        self._published.close()
        for listener in self._sockets.values():
            listener.close()
        self._sockets.clear()
        while self._addresses:
            os.close(self._addresses.popitem()[1])
        if self._siblings is not None:
            os.close(self._siblings)
            self._siblings = None
        if self._position_file is not None:
            os.close(self._position_file)
            self._position_file = None

    def remove_new_directory(self) -> None:
        if self._is_new:
            with suppress(OSError):  # A directory with content is kept.
                os.rmdir(self._config.node.data)

    def _start(
        self,
        module: str,
        gateway: int,
        roles: Sequence[str],
        siblings: int | None = None,
        addresses: Mapping[str, int] | None = None,
    ) -> Process:
        sockets = {role: self._sockets[role] for role in roles if role in self._sockets}
        memory, descriptors = prepare(
            self._config,
            gateway=gateway,
            sockets=sockets,
            link_token=self._link_token,
            siblings=siblings,
            addresses=addresses,
            position_file=None if module == _ADMIN_MODULE else self._position_file,
            keys_file=None if module == _ADMIN_MODULE else self._keys_file,
            ports_file=self._shared.local.descriptor if self._shared else None,
            health_file=self._shared.health_file if self._shared else None,
        )
        with ExitStack() as stack:
            stack.callback(os.close, memory)
            output = None
            if self._log_path is not None:
                output = stack.enter_context(
                    open(self._log_path, "ab", opener=_open_private)
                ).fileno()
            start = _fork if can_fork() else _spawn
            return start(module, memory, descriptors, output)


def check_drive_record(config: Config) -> None:
    """Raise StartRefused if a single node has a drive's directory, or the reverse."""
    with refusing_unreadable(config.node.data):
        has_record = is_drive(config.node.data)
    if has_record != bool(config.drive):
        alone = "is one of several drives: give all their paths, also that of a lost drive"
        raise StartRefused(f"{config.node.data} {'is gone' if config.drive else alone}")


def own_addresses(config: Config) -> list[Address]:
    """Return the addresses with the node's own name, which DNS may publish only later."""
    node = config.node
    addresses = (node.listen, node.blob_listen, config.s3.listen, config.admin.listen)
    own_hosts = (node.listen.host, node.address.host)
    return [address for address in addresses if address.host in own_hosts]


def public_ports(config: Config) -> Iterator[tuple[str, Address, str]]:
    """Yield the role, address and purpose of each TCP port."""
    node = config.node
    yield "s3", config.s3.listen, "S3"
    if config.s3.website:
        yield "website", config.s3.website, "websites"
    yield "admin", config.drive.admin if config.drive else config.admin.listen, "administration"
    if not node.single_process:
        yield "node", reachable_wildcard(node.listen, node.address), "other nodes"
        yield "blob", reachable_wildcard(node.blob_listen, node.address), "blobs"


def check_reachable(config: Config, listener: socket.socket) -> None:
    """Raise StartRefused if a node with peers is bound to loopback only through /etc/hosts."""
    node = config.node
    bound_ip = listener.getsockname()[0]
    is_loopback_by_name = bound_ip == _OWN_NAME_IP and node.listen.host != _OWN_NAME_IP
    has_peers = bool(node.join) or len(node.seeds) > 1
    if is_loopback_by_name and has_peers:
        raise StartRefused(
            f"{node.listen.host} is {_OWN_NAME_IP} here, which no other machine reaches: "
            "correct /etc/hosts, or give this machine's address with --listen "
            f"IP:{node.listen.port}"
        )


def _open_temporary_socket(config: Config) -> tuple[socket.socket, int] | None:
    """Open a private socket in a temporary directory, or return None.

    A drive's node prefers /dev/shm, because each connect touches the socket's file system, and a
    disk can hang.
    """
    memory = "/dev/shm"  # noqa: S108 - random names
    temporary = os.environ.get("TMPDIR") or "/tmp"  # noqa: S108 - random names
    for directory in (memory, temporary) if config.drive else (temporary,):
        with suppress(OSError):
            return open_private_socket(directory)
    return None


def _open_private_socket(config: Config) -> tuple[socket.socket, int]:
    """Open a private socket. Raises: StartRefused.

    A temporary directory is preferred, because the disk of the data directory may be full.
    """
    data = config.node.data
    try:
        return _open_temporary_socket(config) or open_private_socket(data)
    except OSError as error:
        unusable = StartRefused(f"--data {data}: cannot create a Unix socket: {error.strerror}")
        raise start_refusal(data, error) or unusable from error


def _open_private(path: str, flags: int) -> int:
    """Open a log file for its owner only, because logs contain bucket names and keys."""
    return os.open(path, flags, 0o600)


def prepare_directory(path: str) -> bool:
    """Create a private data directory and check that it is usable.

    Returns whether it is new. Raises: StartRefused.
    """
    is_new = not os.path.exists(path)
    try:
        files.make_directories(path)
    except OSError as error:
        raise _not_made(path, error) from error
    check_directory(path)
    try:
        files.protect_directory(path)
    except OSError as error:
        raise StartRefused(f"--data {path}: cannot be made private: {error.strerror}") from error
    return is_new


def check_directory(path: str) -> None:
    """Raise StartRefused if ``prepare_directory`` would. This writes nothing."""
    if not os.path.isdir(path):
        if number := _creation_errno(path):
            raise _not_made(path, OSError(number, os.strerror(number)))
        return
    space = files.space(path)
    if space.is_read_only:
        raise StartRefused(
            f"--data {path}: its file system is read-only; Linux may have remounted it after "
            "a disk error (see `dmesg`)"
        )
    if space.total_bytes == 0:
        raise StartRefused(
            f"--data {path}: its file system reports no size (as ramfs does), so free space "
            "cannot be watched; use another file system"
        )
    if not os.access(path, os.W_OK | os.X_OK | os.R_OK):
        raise StartRefused(f"--data {path}: not writable by this user; {_access_advice(path)}")
    for part in (os.path.join(path, name) for name in PARTS):
        # The reserve covers one file system, and quarantine moves a damaged part by renaming it.
        if os.path.islink(part) or _is_mount_point(part):
            raise StartRefused(
                f"{part} is a link or a mount point: a data directory must be on one file "
                "system; move the content into the directory itself"
            )


def _creation_errno(path: str) -> int:
    """Return the error with which the system would refuse a new directory, or 0."""
    if os.path.lexists(path):
        return errno.EEXIST
    parent = existing_parent(os.path.abspath(path))
    if not os.path.isdir(parent):
        return errno.ENOTDIR
    if files.space(parent).is_read_only:
        return errno.EROFS
    return 0 if os.access(parent, os.W_OK | os.X_OK) else errno.EACCES


def _not_made(path: str, error: OSError) -> StartRefused:
    advice = f"; create it and {_access_advice(path)}" if isinstance(error, PermissionError) else ""
    unusable = StartRefused(f"--data {path}: cannot be made: {error.strerror}{advice}")
    return start_refusal(path, error) or unusable


def _access_advice(path: str) -> str:
    return files.access_advice(existing_parent(os.path.abspath(path)))


def _is_mount_point(path: str) -> bool:
    """Whether ``path`` is a mount point, including a bind mount from the same file system."""
    try:
        return os.path.ismount(path) or mount_id(path) != mount_id(os.path.dirname(path))
    except OSError:  # The path does not exist yet, or /proc is not mounted.
        return False


def preload_processes() -> None:
    """Import what children run. An import between two forks would write to shared pages."""
    preload(_PROCESS_NAMES)


def _fork(module: str, memory: int, descriptors: Sequence[int], output: int | None) -> Process:
    preload_processes()
    return fork_main(
        module,
        str(memory),
        name=_PROCESS_NAMES[module],
        descriptors=descriptors,
        output=output,
        without=secret_variables(os.environ),
    )


def _spawn(module: str, memory: int, descriptors: Sequence[int], output: int | None) -> Process:
    """Start a new interpreter. This replaces ``_fork`` if other threads run, as in the demo."""
    return subprocess.Popen(  # noqa: S603 - our own interpreter and module names
        child_command(module, str(memory)),
        stdin=subprocess.DEVNULL,
        stdout=output,
        stderr=output,
        pass_fds=descriptors,
        env={k: v for k, v in os.environ.items() if k not in secret_variables(os.environ)},
        process_group=0,  # Ctrl-C in a terminal must reach only the supervisor.
    )
