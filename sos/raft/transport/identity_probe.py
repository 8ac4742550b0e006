"""Finds out which node listens at an address, without becoming its peer.

The question is a claim that wants a name which no node can have. A node refuses that, and says who refuses.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Final

from sos.base.limits import PEER_CONNECT_S_MAX, PEER_DEAD_S
from sos.net.resolver import Resolved
from sos.net.sockets import adopt
from sos.raft.transport.connection import Connection, Ended, Switchboard
from sos.raft.transport.dialer import connect
from sos.raft.transport.handshake import Claim, Refusal, RefusalCode

NOBODY: Final = "?"
UNTOLD: Final = "a node of release 0.1"  # which refuses without saying who it is


class _Question:
    """The ``Switchboard`` of one such connection, which never opens."""

    def __init__(self, claim: Claim) -> None:
        self.node = ""
        self._claim = claim

    def own_claim(self, connection: Connection) -> Claim:
        return self._claim

    def judge_claim(self, connection: Connection, claim: Claim) -> Refusal:
        return Refusal(code=RefusalCode.OTHER_NAME)

    def take_refusal(self, refusal: Refusal) -> Ended:
        self.node = refusal.node or UNTOLD
        return Ended(refusal.text, by_design=True)

    def opened(self, connection: Connection) -> None:
        """Every claim is refused."""

    def received(self, connection: Connection, channel: int, payload: bytes) -> None:
        """Only open connections carry frames."""

    def closed(self, connection: Connection) -> None:
        """Who asks waits for ``connection.settled``."""


async def who_answers(
    addresses: Resolved, claim: Claim, new_connection: Callable[[Switchboard], Connection]
) -> str | None:
    """The id of the node at the first of ``addresses`` that takes a connection, or ``UNTOLD``; "": it has not this cluster's key; None: none does."""
    loop = asyncio.get_running_loop()
    for family, address in addresses:
        try:
            async with asyncio.timeout(PEER_CONNECT_S_MAX / len(addresses)):
                sock = await connect(loop, family, address)
        except OSError:  # also a TimeoutError
            continue
        question = _Question(claim)
        connection = new_connection(question)
        try:
            await adopt(sock, connection)
            await asyncio.wait({connection.settled}, timeout=PEER_DEAD_S)
        except OSError:
            sock.close()
        finally:
            connection.close(Ended("it was only asked who it is", by_design=True))
        if connection.has_untried_key:
            return await who_answers([(family, address)], claim, new_connection)
        return question.node
    return None
