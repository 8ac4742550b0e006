"""Opens listening sockets, and waits until a node's own host name resolves to this machine."""

import errno
import ipaddress
import itertools
import re
import signal
import socket
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from types import FrameType
from typing import Any, Final

from sos.base.errors import StartRefused
from sos.base.limits import LISTEN_BACKLOG
from sos.base.reporting.telemetry import log
from sos.net.address import ANY_HOSTS, Address

LOOKUP_INTERVAL_S: Final = 0.5  # Between DNS lookups while a node waits for its own name.
_BIND_RETRY_S: Final = 0.05
_LOOKUPS_PER_LOG_LINE: Final = 60
_NOT_LOCAL: Final = (errno.EADDRNOTAVAIL, errno.EAFNOSUPPORT)

SocketAddress = tuple[socket.AddressFamily, Any]


def resolve(address: Address) -> list[SocketAddress]:
    """The addresses of a host: those of this machine first, and IPv4 before IPv6.

    Raises: socket.gaierror.
    """
    rows = socket.getaddrinfo(address.host, address.port, socket.AF_UNSPEC, socket.SOCK_STREAM)
    found = list(dict.fromkeys((row[0], row[4]) for row in rows))
    return sorted(
        found, key=lambda resolved: (not _is_local(resolved), resolved[0] != socket.AF_INET)
    )


def _is_local(address: SocketAddress) -> bool:
    family, (host, _, *scope) = address
    try:
        with socket.socket(family, socket.SOCK_STREAM) as probe:
            probe.bind((host, 0, *scope))
    except OSError as error:
        return error.errno not in _NOT_LOCAL  # The real bind reports any other error.
    return True


def machine_addresses() -> Iterator[str]:
    """Yield the addresses of this machine's interfaces, without asking DNS. Only on Linux."""
    with suppress(OSError):
        yield from re.findall(r"([\d.]+)\n +/32 host LOCAL", Path("/proc/net/fib_trie").read_text())
    with suppress(OSError):
        for line in sorted(Path("/proc/net/if_inet6").read_bytes().splitlines()):
            address = ipaddress.IPv6Address(int(line.split()[0], 16))
            if not address.is_link_local:
                yield str(address)


def reachable_wildcard(listen: Address, advertised: Address) -> Address:
    """``listen``, with ``::`` in place of 0.0.0.0 if peers dial an IPv6-only address."""
    if listen.host != "0.0.0.0":  # noqa: S104 - compared, not bound
        return listen
    try:
        families = {family for family, _ in resolve(advertised)}
    except socket.gaierror:
        return listen
    return Address(host="::", port=listen.port) if families == {socket.AF_INET6} else listen


def wait_for_own_name(address: Address) -> None:
    """Block until the host name in ``address`` resolves to an address of this machine.

    An orchestrator may publish the name after it starts the node, and until then DNS may return
    the address of the previous container. Call this from the main thread.

    Raises: SystemExit(0) on SIGTERM or SIGINT.
    """
    setting = "--seeds or --listen"
    wait_for_dns(lambda: why_name_is_not_own(address), host=address.host, setting=setting)


def why_name_is_not_own(address: Address) -> str | None:
    """Return why a node would wait for the name in ``address``. It never waits for an IP."""
    return None if _is_ip(address.host) else why_not_local(address)


def wait_for_dns(obstacle: Callable[[], str | None], *, host: str, setting: str) -> None:
    """Block until ``obstacle`` returns None. Raises: SystemExit(0) on SIGTERM or SIGINT."""
    if (reason := obstacle()) is None:
        return
    previous = {number: signal.signal(number, _exit) for number in (signal.SIGTERM, signal.SIGINT)}
    try:
        for attempt in itertools.count():
            if attempt % _LOOKUPS_PER_LOG_LINE == 0:
                advice = f"waiting for DNS; if the name is wrong, correct {setting}"
                log.warning("node.name.waiting", host=host, why=reason, do=advice)
            time.sleep(LOOKUP_INTERVAL_S)
            if (reason := obstacle()) is None:
                return
    finally:
        for number, handler in previous.items():
            signal.signal(number, handler)


def why_not_local(address: Address) -> str | None:
    try:
        first = resolve(address)[0]
    except socket.gaierror as error:
        return f"the name does not resolve: {error.strerror}"
    return None if _is_local(first) else f"{first[1][0]} is not an address of this machine"


def _is_ip(host: str) -> bool:
    try:
        ipaddress.ip_address(host)
    except ValueError:
        return False
    return True


def _exit(number: int, frame: FrameType | None) -> None:
    raise SystemExit(0)


@contextmanager
def reserved_port(host: str) -> Iterator[int]:
    """Yield a free port of the IPv4 address ``host``, for a later ``open_listener``.

    The port stays bound without listening, so the kernel assigns it to no other socket during the
    block. Only Linux lets a listener share a bound port, so other systems release it at once.
    """
    with socket.socket() as holder:
        holder.bind((host, 0))
        port = holder.getsockname()[1]
        if sys.platform == "linux":
            holder.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        else:
            holder.close()
        yield port


def open_listener(
    address: Address,
    *,
    purpose: str,
    flag: str,
    patience_s: float = 0.0,
    dual_stack_ports: tuple[int, ...] = (),
    only_binds: bool = False,
) -> socket.socket:
    """Open an exclusive listening socket. Raises: StartRefused that names ``flag``.

    ``patience_s`` is how long to wait for a port that is in use. SO_REUSEPORT is not set, because
    two programs could then share the port unnoticed, each receiving half of the clients.
    ``only_binds`` tries the address without accepting clients or keeping another program off it.
    On the ``dual_stack_ports``, a wildcard host accepts both IPv4 and IPv6.
    """
    try:
        resolved = resolve(address)
    except socket.gaierror as error:
        raise StartRefused(
            f"{flag} {address}: the host is not known here: {error.strerror}"
        ) from error
    family, local = resolved[0]
    wants_both = address.host in ANY_HOSTS and address.port in dual_stack_ports
    if is_dual_stack := wants_both and socket.has_dualstack_ipv6():
        family = socket.AF_INET6
        local = ("::", address.port)
    try:
        with ExitStack() as on_failure:
            # The standard loop sets TCP_NODELAY only on sockets that name their protocol.
            listener = socket.socket(family, socket.SOCK_STREAM, socket.IPPROTO_TCP)
            on_failure.enter_context(listener)
            if sys.platform == "win32":  # SO_REUSEADDR would take a port that is in use.
                listener.setsockopt(socket.SOL_SOCKET, socket.SO_EXCLUSIVEADDRUSE, 1)
            else:  # Allow binding while old connections are in TIME_WAIT.
                listener.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            if is_dual_stack:
                listener.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 0)
            _bind(listener, local, patience_s)
            if not only_binds:
                listener.listen(LISTEN_BACKLOG)
            on_failure.pop_all()
    except OSError as error:
        raise StartRefused(
            f"cannot listen on {address} for {purpose}: {error.strerror}; "
            f"stop what uses it or choose another with {flag}"
        ) from error
    if len(resolved) > 1 and not only_binds:
        unused = [other[0] for _, other in resolved[1:]]
        log.info("listener.bound", flag=flag, host=address.host, ip=local[0], unused=unused)
    return listener


def _bind(listener: socket.socket, address: object, patience_s: float) -> None:
    end = time.monotonic() + patience_s
    while True:
        try:
            listener.bind(address)  # type: ignore[arg-type]
        except OSError as error:
            if error.errno != errno.EADDRINUSE or time.monotonic() >= end:
                raise
            time.sleep(_BIND_RETRY_S)
        else:
            return
