"""The placement policy and its rebalancing pass, their commands, and the write quorum. Pure.

``sos.catalog.placement`` turns the policy into the nodes that store a blob.
"""

import re
from typing import Annotated, Final

from msgspec import Struct

from sos.catalog.schema.fields import Codec, number, refuse, text
from sos.catalog.schema.footprints import footprint, no_keys
from sos.catalog.schema.model import NodeId
from sos.shared.redundancy import (
    AWAY_MAX_S,
    ERASURE_AFTER_DEFAULT_S,
    Scheme,
)

AWAY_DEFAULT_S: Final = 600
# Every release must accept the same log entries, so this does not follow the syntax of `--zone`.
_ZONE: Final = re.compile(r"[A-Za-z0-9][A-Za-z0-9._-]{0,62}")


def _replicas(item: object) -> int | None:
    if item == 0:
        raise refuse("number of replicas")
    return None if item is None else number(item)


def _away_s(item: object) -> int:
    if not 1 <= (away_s := number(item)) <= AWAY_MAX_S:
        raise refuse("away time")
    return away_s


def _zone(item: object) -> str:
    if (zone := text(item)) and not _ZONE.fullmatch(zone):
        raise refuse("zone")
    return zone


Replicas = Annotated[int | None, Codec(_replicas)]  # None means every member.
AwaySeconds = Annotated[int, Codec(_away_s)]
Zone = Annotated[str, Codec(_zone)]


class NodePlacement(Struct, frozen=True, kw_only=True):
    """What placement knows about one member. A wiped node keeps its name, and so its entry."""

    name: str
    zone: Zone = ""  # A member without a zone is a zone of its own.
    weight: int = 0  # The capacity in bytes, or 0 if the member has not reported it.
    is_out: bool = False  # The member has been away for longer than ``away_s``.


class PlacementPolicy(Struct, frozen=True, kw_only=True):
    """How many replicas each blob has, and where. A catalog without the row has the defaults.

    ``nodes`` is sorted by name, and is empty unless ``is_placed``. It can lack a new member
    and still list a removed one. ``revision`` rises with each change that calls for rebalancing:
    of ``replicas``, of a zone or a weight, a new entry, and a member's return from being out.
    """

    replicas: Replicas = None
    away_s: AwaySeconds = AWAY_DEFAULT_S
    revision: int = 0
    nodes: tuple[NodePlacement, ...] = ()
    erasure: Scheme | None = None
    erasure_after_s: int = ERASURE_AFTER_DEFAULT_S
    may_have_fragments: bool = False  # A scheme was ever set.
    # True if the operator chose an age that equals the default. Any other age needs no flag,
    # because only the operator can have set it.
    is_age_explicit: bool = False

    @property
    def is_placed(self) -> bool:
        """Whether some blobs may belong on only some members, so that ``nodes`` matters."""
        return self.replicas is not None or self.may_have_fragments

    @property
    def has_chosen_age(self) -> bool:
        """Whether the operator has set `erasure-after`, and so wants young blobs replicated."""
        return self.is_age_explicit or self.erasure_after_s != ERASURE_AFTER_DEFAULT_S

    @property
    def encodes_on_arrival(self) -> bool:
        """Whether uploads may skip their replicas, provided that the feature level allows it."""
        return self.erasure is not None and not self.has_chosen_age

    def node(self, name: str) -> NodePlacement:
        """Return a member's entry, or the defaults if it has none."""
        return next((node for node in self.nodes if node.name == name), NodePlacement(name=name))


FULL_REPLICATION: Final = PlacementPolicy()


class NodeCapacity(Struct, frozen=True, kw_only=True):
    """The zone and the capacity that a member has reported."""

    name: str
    zone: Zone
    capacity_bytes: int


class SetReplicas(Struct, frozen=True, kw_only=True):
    """Set the number of replicas. ``nodes`` lets the first placement use the right weights."""

    replicas: Replicas
    nodes: tuple[NodeCapacity, ...] = ()


class SetAwayTime(Struct, frozen=True, kw_only=True):
    """Set how long a member may be away before its replicas are restored on other members."""

    away_s: AwaySeconds


class RecordCapacities(Struct, frozen=True, kw_only=True):
    """Record the zones and capacities of some members, if the policy ``is_placed``."""

    nodes: tuple[NodeCapacity, ...]


class SetNodeOut(Struct, frozen=True, kw_only=True):
    """Mark a member as out, or as back, if the policy ``is_placed``."""

    name: str
    is_out: bool


class RetirementRecord(Struct, frozen=True, kw_only=True):
    """`sos disk retire` has begun for a drive. The row has no meaning once the drive is removed."""

    node: NodeId


class SetRetiring(Struct, frozen=True, kw_only=True):
    """Record or cancel the intent to retire a drive, which only the status reads."""

    node: NodeId
    is_retiring: bool


PlacementCommand = SetReplicas | SetAwayTime | RecordCapacities | SetNodeOut | SetRetiring


class RebalancePass(Struct, frozen=True, kw_only=True):
    """The position of the rebalancing pass for one placement.

    The placement is identified by the policy's ``revision`` and by ``joined_index``, the log index
    at which the newest member was added. ``joined_index`` also changes when a wiped member rejoins.
    """

    revision: int
    joined_index: int
    after: bytes | None = b""  # The last blob id that was handled, or None at the end.
    blobs_done: int = 0
    bytes_moved: int = 0
    has_skipped: bool = False  # Some blob could not be moved, so the pass is repeated later.

    def covers(self, other: RebalancePass) -> bool:
        """Return whether ``other`` is a pass for the same placement, or for an older one."""
        return self.revision >= other.revision and self.joined_index >= other.joined_index


@footprint(no_keys)
class RecordRebalance(Struct, frozen=True, kw_only=True):
    """Store the position of the pass, unless a pass for a newer placement has begun."""

    state: RebalancePass
