"""The open and pending connections of one node, with their sequence numbers and timeouts."""

from typing import Final

from sos.base.limits import PEER_PING_S
from sos.base.names.node_id import name_of
from sos.base.timing.slowdown import Slowdown
from sos.net.connection_limits import choose_evictions, connection_limit
from sos.peer.handshake import Claim
from sos.raft.api import NodeId
from sos.raft.transport.codec import CHANNEL_PING
from sos.raft.transport.connection import Ended, NodeConnection, Stage
from sos.raft.transport.identity_rules import LiveLink
from sos.raft.transport.interface import TransportSettings

SWEEP_S: Final = PEER_PING_S / 2  # The interval between sweeps during a handshake.
_SWEEP_S_MIN: Final = 0.02  # Deadlines that are closer together share a sweep.
# Unauthenticated connections may use one eighth of the process's file descriptors, because saving
# a vote needs a descriptor too.
_UNAUTHENTICATED_SHARE: Final = 8


def _host_of(connection: NodeConnection) -> str:
    return connection.transport.host


class ConnectionTable:
    """Keeps at most one open connection per peer name, and bounds the pending handshakes.

    Closing a connection calls back into its ``ConnectionOwner``, which removes it from this table.
    """

    def __init__(self, settings: TransportSettings, *, slowdown: Slowdown) -> None:
        self.links: dict[NodeId, NodeConnection] = {}  # The open connections.
        self._slowdown = slowdown
        self.pending: dict[NodeConnection, None] = {}  # The handshakes in progress, oldest first.
        self._settings = settings
        self._ping_s = min(settings.ping_s, settings.dead_s / 3)
        # The pending connections on which this node has sent its claim, by peer name.
        self._accepted: dict[str, NodeConnection] = {}
        self._dialed: dict[str, NodeConnection] = {}
        self._numbers: dict[str, int] = {}  # The highest connection number for each name.

    def link_to(self, name: str) -> NodeConnection | None:
        """Return the open connection to any incarnation of ``name``."""
        for peer, link in self.links.items():
            if name_of(peer) == name:
                return link
        return None

    def is_connected(self, name: str) -> bool:
        """Whether a connection to ``name`` is open, or an incoming one is about to open."""
        return name in self._accepted or self.link_to(name) is not None

    def dial_to(self, name: str) -> NodeConnection | None:
        """Return the outgoing handshake with ``name`` in which this node has sent its claim."""
        return self._dialed.get(name)

    def live_links(self, now: float) -> list[LiveLink]:
        """Describe the open connections for the identity rules."""
        return [
            LiveLink(
                node=link.peer.node,
                boot=link.peer.boot,
                session=link.peer.session,
                connection=link.number,
                is_silent=now - link.heard_at > self._settings.dead_s,
            )
            for link in self.links.values()
            if link.peer is not None
        ]

    def register_claim(self, connection: NodeConnection) -> int | None:
        """Record that this node is sending its claim, and return the connection's number.

        Returns None for an outgoing connection to a peer that is already connected.
        """
        number = connection.number
        wanted = connection.wanted
        if wanted is not None:
            if self.is_connected(wanted):
                return None
            number = self._numbers[wanted] = self._numbers.get(wanted, 0) + 1
            self._dialed[wanted] = connection
        elif connection.peer is not None:
            older = self._accepted.get(connection.peer.name)
            if older is not None:
                older.close(Ended("replaced by a newer connection"))
            self._accepted[connection.peer.name] = connection
        return number

    def raise_number(self, name: str, number: int) -> None:
        """Make the next attempt to dial ``name`` use a number above ``number``."""
        self._numbers[name] = max(self._numbers.get(name, 0), number)

    def add_link(self, connection: NodeConnection, claim: Claim) -> None:
        """Record an opened connection, closing any other to a node of the same name."""
        self.remove_pending(connection)
        for peer, link in tuple(self.links.items()):
            if peer == claim.node or name_of(peer) == claim.name:
                link.close(Ended("replaced by a newer connection"))
        self.links[claim.node] = connection
        self.raise_number(claim.name, connection.number)

    def remove_pending(self, connection: NodeConnection) -> str | None:
        """Remove a handshake that has ended.

        Returns the peer's name if ``is_connected`` counted the connection but it never opened.
        """
        self.pending.pop(connection, None)
        if connection.wanted is not None:
            if self._dialed.get(connection.wanted) is connection:
                del self._dialed[connection.wanted]
        elif connection.peer is not None and self._accepted.get(connection.peer.name) is connection:
            del self._accepted[connection.peer.name]
            if not connection.was_opened:
                return connection.peer.name
        return None

    def close_all(self, ended: Ended) -> None:
        """Close the open and the pending connections."""
        for connection in (*self.links.values(), *self.pending):
            connection.close(ended)

    def evict_unauthenticated(self) -> None:
        """Close unauthenticated incoming connections until there is a slot for one more."""
        incoming = (connection for connection in self.pending if connection.wanted is None)
        unauthenticated = [connection for connection in incoming if connection.peer is None]
        most = (
            connection_limit(self._settings.unauthenticated_max, share=_UNAUTHENTICATED_SHARE) - 1
        )
        for connection in choose_evictions(unauthenticated, _host_of, most=most):
            connection.close(Ended("too many connections without a proof of the cluster key"))

    def next_sweep_s(self, now: float) -> float:
        """Return the seconds until a ping can be due or a connection can time out."""
        ping_s = self._ping_s
        dead_s = self._slowdown.stretched(self._settings.dead_s)
        at_s = now + (SWEEP_S if self.pending else ping_s)
        for link in self.links.values():
            at_s = min(at_s, link.sent_at + ping_s, max(link.heard_at, link.stalled_at) + dead_s)
        return max(at_s - now, _SWEEP_S_MIN)

    def sweep(self, now: float, *, was_stalled: bool) -> None:
        """Send pings, and close silent connections and handshakes that have timed out."""
        for connection in tuple(self.links.values()):
            if was_stalled:
                # This process has not yet read what its peers sent during the stall.
                connection.stalled_at = now
            elif now - max(connection.heard_at, connection.stalled_at) > self._slowdown.stretched(
                self._settings.dead_s
            ):
                connection.close(
                    Ended(
                        f"silent for {self._slowdown.stretched(self._settings.dead_s):.2g} s",
                        is_peer_down=True,
                    )
                )
                continue
            if now - connection.sent_at > self._ping_s - _SWEEP_S_MIN:
                connection.send(CHANNEL_PING, b"")
                connection.flush()
        for connection in tuple(self.pending):
            age_s = now - connection.created_at
            if age_s > self._slowdown.stretched(self._settings.unauthenticated_s_max) or (
                connection.stage is Stage.ACCEPTANCE
                and age_s > self._slowdown.stretched(self._settings.dead_s)
            ):
                connection.close(Ended("the handshake did not end in time"))
