"""The settings, handler interfaces and status records of the node transport."""

from typing import Final, Protocol

from msgspec import Struct

from sos.base.limits import PEER_DEAD_S, PEER_PING_S
from sos.peer.handshake import Claim
from sos.peer.refusals import RefusalCode
from sos.raft.api import NodeId
from sos.raft.transport.connection import OUTPUT_BYTES_MAX

# Above this count, connections are evicted. A real peer authenticates within milliseconds.
UNAUTHENTICATED_MAX: Final = 64
UNAUTHENTICATED_S_MAX: Final = 5.0


class TransportSettings(Struct, frozen=True, kw_only=True):
    """Timeouts and limits of the transport. Tests use small values."""

    # Longer than the interval between the members' reports, which therefore replace the pings.
    ping_s: float = 1.2 * PEER_PING_S
    dead_s: float = PEER_DEAD_S
    unauthenticated_s_max: float = UNAUTHENTICATED_S_MAX
    unauthenticated_max: int = UNAUTHENTICATED_MAX
    output_bytes_max: int = OUTPUT_BYTES_MAX


class RaftHandler(Protocol):
    """Receives the events of connections to peers in the same cluster."""

    def on_connected(self, peer: NodeId, /) -> None: ...

    def on_disconnected(self, peer: NodeId, /) -> None: ...

    def on_frame(self, peer: NodeId, frame: bytes, /) -> None: ...


class FormationHandler(Protocol):
    """Receives the events of connections on which at least one side is not formed."""

    def on_connected(self, claim: Claim, /) -> None: ...

    def on_disconnected(self, peer: NodeId, /) -> None: ...

    def on_message(self, peer: NodeId, payload: bytes, /) -> None:
        """Handle a formation message. Raising MessageRefused closes the connection."""
        ...


class LinkStatus(Struct, frozen=True, kw_only=True):
    """The status of one dialed peer, or of a join address, which has no name.

    ``trouble`` says why the peer is not connected, or warns about an open connection.
    """

    name: str
    address: str
    node: NodeId | None
    connected: bool
    trouble: str | None
    refusal: RefusalCode | None
    skew_ms: int | None
    refused_by_peer: bool = False  # Whether ``refusal`` came from the peer.
    is_peer_down: bool = False  # ``trouble`` says only that the peer does not answer.

    @property
    def where(self) -> str:
        """The dialed name and address, for use in a message."""
        return f"{self.name} at {self.address}" if self.name else self.address
