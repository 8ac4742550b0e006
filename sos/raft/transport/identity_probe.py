"""Finds out which node listens at an address, without opening a peer connection.

The probe dials a name that no node can have. The node refuses the connection, and the refusal
carries its node id.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Final

from sos.base.limits import PEER_CONNECT_S_MAX, PEER_DEAD_S
from sos.net.listener import adopt
from sos.net.resolver import Resolved
from sos.raft.transport.connection import ConnectionOwner, Ended, NodeConnection
from sos.raft.transport.dialer import connect
from sos.raft.transport.handshake import Claim, Refusal, RefusalCode

PROBE_NAME: Final = "?"
UNKNOWN_NODE: Final = (
    "a node of release 0.1"  # That release does not send its node id in a refusal.
)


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
        self.node = refusal.node or UNKNOWN_NODE
        return Ended(refusal.text, is_intended=True)

    def opened(self, connection: NodeConnection) -> None:
        """Never called, because every claim is refused."""

    def received(self, connection: NodeConnection, channel: int, payload: bytes) -> None:
        """Never called, because only open connections carry frames."""

    def closed(self, connection: NodeConnection) -> None:
        """Do nothing. The caller waits for ``connection.settled``."""


async def probe_identity(
    addresses: Resolved, claim: Claim, new_connection: Callable[[ConnectionOwner], NodeConnection]
) -> str | None:
    """Return the id of the node at the first of ``addresses`` that accepts a connection.

    Returns ``UNKNOWN_NODE`` if the node does not send its id, "" if it does not prove the cluster
    key, and None if no address accepts a connection.
    """
    loop = asyncio.get_running_loop()
    for family, address in addresses:
        try:
            async with asyncio.timeout(PEER_CONNECT_S_MAX / len(addresses)):
                sock = await connect(loop, family, address)
        except OSError:  # This includes TimeoutError.
            continue
        probe = _Probe(claim)
        connection = new_connection(probe)
        try:
            await adopt(sock, connection)
            await asyncio.wait({connection.settled}, timeout=PEER_DEAD_S)
        except OSError:
            sock.close()
        finally:
            connection.close(Ended("the identity probe is finished", is_intended=True))
        if connection.has_untried_key:
            return await probe_identity([(family, address)], claim, new_connection)
        return probe.node
    return None
