"""Finds out which node listens at an address, without opening a peer connection.

The probe dials a name that no node can have. The node refuses the connection, and the refusal
carries its node id.
"""

import asyncio
import socket
from collections.abc import Callable
from typing import Final

from sos.base.limits import PEER_CONNECT_S_MAX
from sos.base.timing.slowdown import Slowdown
from sos.net.resolver import Resolved
from sos.peer.credentials import NodeCredentials
from sos.peer.dialer import connect_to_any
from sos.peer.handshake import Claim
from sos.peer.refusals import Refusal, RefusalCode
from sos.peer.stream import NoTlsAnswer, Role
from sos.raft.transport.connection import ConnectionOwner, Ended, NodeConnection
from sos.raft.transport.dialer import shake_hands

PROBE_NAME: Final = "?"


class _Probe:
    """The ``ConnectionOwner`` of a probe connection, which never opens."""

    def __init__(self, claim: Claim) -> None:
        self.node = ""
        self._claim = claim

    def own_claim(self, connection: NodeConnection) -> Claim:
        return self._claim

    def check_claim(self, connection: NodeConnection, claim: Claim) -> Refusal:
        return Refusal(code=RefusalCode.OTHER_NAME)

    def take_refusal(self, refusal: Refusal) -> Ended:
        self.node = refusal.node
        return Ended(refusal.text, is_intended=True)

    def opened(self, connection: NodeConnection) -> None:
        """Never called, because every claim is refused."""

    def received(self, connection: NodeConnection, channel: int, payload: bytes) -> None:
        """Never called, because only open connections carry frames."""

    def closed(self, connection: NodeConnection) -> None:
        """Do nothing. The caller waits for ``connection.settled``."""


async def probe_identity(
    addresses: Resolved,
    claim: Claim,
    credentials: NodeCredentials,
    new_connection: Callable[[ConnectionOwner, Role], NodeConnection],
    *,
    slowdown: Slowdown,
) -> str | None:
    """Return the id of the node at the first of ``addresses`` that accepts a connection.

    Returns "" if the node fails to authenticate or the port is no node port, and None if no address
    accepts a connection.
    """

    async def new_socket() -> socket.socket:
        async with asyncio.timeout(PEER_CONNECT_S_MAX):
            return await connect_to_any(addresses)

    if not addresses:
        return None
    probe = _Probe(claim)
    try:
        await shake_hands(
            new_socket, credentials, lambda role: new_connection(probe, role), slowdown=slowdown
        )
    except NoTlsAnswer:
        return ""
    except OSError:  # This includes TimeoutError.
        return None
    return probe.node
