"""Tracks join candidates, which are connected nodes that are not in the member list. Pure.

A candidate announces itself twice a second. It is either a new node, or a wiped member that has
returned under its old name with a new incarnation. The handshake accepts an unknown incarnation,
but the node counts towards no quorum until it is a member.
"""

from collections.abc import Callable
from typing import Final

from msgspec import Struct

from sos.base.features import LEVEL_BASE
from sos.base.names.node_id import name_of
from sos.base.names.roles import Role
from sos.base.timing.clock import Clock
from sos.catalog.schema.model import NodeId

_FRESH_S: Final = 3.0
_KNOWN_MAX: Final = 64  # Bounds memory use. Candidates are authenticated, but one may be faulty.


class JoinCandidate(Struct, frozen=True, kw_only=True):
    """A join candidate's announcement."""

    node: NodeId
    address: str
    blob_address: str
    s3_address: str
    requests_promotion: bool  # The node asks to become a member without an operator.
    version: str
    level: int = LEVEL_BASE  # The feature level that its build supports.
    role: Role = Role.VOTER  # The role that it was started with.

    @property
    def name(self) -> str:
        return name_of(self.node)


class JoinCandidates:
    """The latest announcement of each connected candidate.

    Every member keeps this table, so that a new leader already knows the candidates.
    """

    def __init__(self, *, clock: Clock, stretch: Callable[[float], float]) -> None:
        """``stretch`` lengthens a timeout while CPU is short."""
        self._stretch = stretch
        self._clock = clock
        self._announcements: dict[NodeId, tuple[float, JoinCandidate]] = {}

    def take(self, candidate: JoinCandidate) -> None:
        """Record an announcement."""
        if candidate.node in self._announcements or len(self._announcements) < _KNOWN_MAX:
            self._announcements[candidate.node] = (self._clock.monotonic(), candidate)

    def forget(self, node: NodeId) -> None:
        """Drop a candidate that has disconnected."""
        self._announcements.pop(node, None)

    def known(self) -> dict[NodeId, JoinCandidate]:
        """Return the connected candidates that announced themselves within 3 s, sorted by id."""
        now = self._clock.monotonic()
        fresh_s = self._stretch(_FRESH_S)
        for node in [node for node, (at, _) in self._announcements.items() if now - at > fresh_s]:
            del self._announcements[node]
        return {node: self._announcements[node][1] for node in sorted(self._announcements)}
