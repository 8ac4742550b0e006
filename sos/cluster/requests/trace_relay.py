"""Passes the polls of `sos trace` to all gateways, and their batches back to the polled core.

A gateway filters and buffers the request log's fields only while polls renew its 20-second lease.
Each batch counts all matches so far, so the command detects a loss at any step.
"""

import asyncio
from copy import replace
from typing import Final

from msgspec import Struct

from sos.base.errors import Conflict
from sos.base.limits import MIB
from sos.base.reporting.trace import LEASE_S, TRACES_MAX, Batch, Poll
from sos.base.timing.leases import Leases
from sos.catalog.schema.model import NodeId
from sos.cluster.peers import messages
from sos.link import protocol
from sos.link.server import LinkServer
from sos.raft.node import RaftNode

# How long a poll waits for batches. Later batches go to the next poll, so that no member delays
# another.
_GATHER_S: Final = 0.2
_MAILBOX_BYTES_MAX: Final = 4 * MIB


class _Mailbox(Struct):
    batches: list[tuple[NodeId, Batch]] = []
    size_bytes: int = 0


class TraceRelay:
    """One core's part in all traces. Only a trace's origin, the polled core, keeps any state."""

    def __init__(self, *, node: NodeId, raft: RaftNode, link: LinkServer) -> None:
        self._node = node
        self._raft = raft
        self._link = link
        self._mailboxes: Leases[_Mailbox] = Leases(count_max=TRACES_MAX, lease_s=LEASE_S)

    async def poll(self, poll: Poll) -> tuple[dict[str, str | None], list[tuple[NodeId, Batch]]]:
        """Return why each member cannot be polled, by name, and the batches that have arrived.

        Raises: Conflict.
        """
        if poll.stop:
            self._mailboxes.end(poll.trace)
            return self._send_to_members(poll), []
        mailbox = self._mailboxes.renew(poll.trace, _Mailbox)
        if mailbox is None:
            raise Conflict(f"{TRACES_MAX} traces are running already: stop one of them")
        obstacles = self._send_to_members(poll)
        await asyncio.sleep(_GATHER_S)
        batches = mailbox.batches
        mailbox.batches = []
        mailbox.size_bytes = 0
        return obstacles, batches

    def poll_gateways(self, origin: NodeId, poll: Poll) -> None:
        for connection in self._link.connections:
            connection.send(protocol.TracePoll(origin, poll))

    def forward_batch(self, origin: NodeId, batch: Batch) -> None:
        """Send the batch of a local gateway to the trace's origin."""
        if origin == self._node:
            self.take_batch(origin, batch)
        else:
            self._raft.send_app(origin, messages.TraceBatch(batch).encode())

    def take_batch(self, sender: NodeId, batch: Batch) -> None:
        """Keep a batch for the next response. A full mailbox keeps only its counters."""
        if (mailbox := self._mailboxes.active.get(batch.trace)) is None:
            return
        if mailbox.size_bytes + len(batch.requests) > _MAILBOX_BYTES_MAX:
            batch = replace(batch, requests=b"[]")
        mailbox.batches.append((sender, batch))
        mailbox.size_bytes += len(batch.requests)

    def _send_to_members(self, poll: Poll) -> dict[str, str | None]:
        return {row.name: self._send(NodeId(row.node), poll) for row in self._raft.members.members}

    def _send(self, member: NodeId, poll: Poll) -> str | None:
        """Poll one member, or return why that is impossible."""
        if member == self._node:
            self.poll_gateways(member, poll)
            return None
        is_sent = self._raft.send_app(member, messages.TracePoll(poll).encode())
        return None if is_sent else "it is not reachable"
