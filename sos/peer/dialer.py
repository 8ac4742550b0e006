"""Opens a connection to a peer: with TLS first, and without it only if the peer has TLS off."""

import asyncio
import socket
from collections.abc import Awaitable, Callable
from contextlib import ExitStack, suppress

from sos.base.limits import PEER_CONNECT_S_MAX
from sos.net.local_ports import LocalPorts
from sos.net.resolver import Resolved, Resolver
from sos.peer.credentials import NodeCredentials
from sos.peer.stream import NoTlsAnswer, Role


async def dial[Connection](
    new_socket: Callable[[], Awaitable[socket.socket]],
    credentials: NodeCredentials,
    handshake: Callable[[socket.socket, Role], Awaitable[Connection]],
) -> Connection:
    """Run ``handshake`` with TLS, and again without TLS if it raises NoTlsAnswer.

    The second attempt lets the members of a running cluster switch TLS on one at a time.
    Anyone on the network can cause NoTlsAnswer. A plain handshake therefore states under its
    MAC whether each side has TLS, and fails if both do.

    Raises: NoTlsAnswer if the cluster requires TLS, and whatever the two functions raise.
    """
    if credentials.is_tls_enabled:
        try:
            return await handshake(await new_socket(), Role.DIAL_TLS)
        except NoTlsAnswer:
            if not credentials.allows_plain:
                raise
    return await handshake(await new_socket(), Role.DIAL_PLAIN)


async def connect(resolver: Resolver, local_ports: LocalPorts | None = None) -> socket.socket:
    """Connect to a drive's private socket, or to the first of the host's addresses that accepts.

    The caller sets the deadline of ``PEER_CONNECT_S_MAX``. Raises: OSError.
    """

    def connect_locally() -> socket.socket | None:
        return None if local_ports is None else local_ports.connect(resolver.host, resolver.port)

    if local := connect_locally():
        return local
    addresses = await resolver.addresses(asyncio.get_running_loop())
    with ExitStack() as unused:
        sock = await connect_to_any(addresses, failed=resolver.put_last)
        unused.callback(sock.close)
        if local := connect_locally():  # The drive has started meanwhile.
            return local
        unused.pop_all()
        return sock


async def connect_to_any(
    addresses: Resolved, failed: Callable[[tuple[str, int]], None] = lambda _: None
) -> socket.socket:
    """Connect to the first of ``addresses`` that accepts. Raises: OSError.

    All addresses but the last share half of ``PEER_CONNECT_S_MAX``, and are passed to ``failed`` if
    they do not accept.
    """
    *others, last = addresses
    for family, address in others:
        with suppress(OSError):  # This includes TimeoutError.
            async with asyncio.timeout(PEER_CONNECT_S_MAX / 2 / len(others)):
                return await _connect(family, address)
        failed(address)
    return await _connect(*last)


async def _connect(family: socket.AddressFamily, address: tuple[str, int]) -> socket.socket:
    sock = socket.socket(family, socket.SOCK_STREAM)
    try:
        sock.setblocking(False)
        await asyncio.get_running_loop().sock_connect(sock, address)
    except BaseException:
        sock.close()
        raise
    return sock
