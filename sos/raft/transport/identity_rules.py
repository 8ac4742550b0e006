"""The rules for accepting an authenticated peer. Pure.

See docs/internals/raft.md, "Node identity".

A restarted peer is accepted once its old connection is closed or silent. A member may take its name
over from a connected non-member. An unknown incarnation is accepted, because a wiped node could
otherwise never rejoin. If both sides dial at once, the connection from the higher name is kept.
"""

from collections.abc import Collection, Mapping
from typing import Final

from msgspec import Struct

from sos.base.limits import CLOCK_SKEW_S_MAX
from sos.base.names.node_id import NODE_ID, name_of
from sos.peer.handshake import Claim
from sos.peer.refusals import Refusal, RefusalCode
from sos.raft import epochs
from sos.raft.api import NodeId

# These refusals carry the later of the two epochs as their detail.
_EPOCH_CODES: Final = frozenset({RefusalCode.OLD_EPOCH, RefusalCode.NEW_EPOCH})


class LocalIdentity(Struct, frozen=True, kw_only=True):
    """This node's identity.

    ``cluster_id`` is None until the node is formed. ``boot`` counts its starts.
    """

    node: NodeId
    boot: int
    cluster_id: bytes | None
    epoch: int = 0

    def __post_init__(self) -> None:
        assert NODE_ID.fullmatch(self.node)
        assert self.cluster_id is None or (len(self.cluster_id) == 16 and any(self.cluster_id))

    @property
    def name(self) -> str:
        return name_of(self.node)


class LiveLink(Struct, frozen=True, kw_only=True):
    """The facts about an open connection that ``check_peer`` needs."""

    node: NodeId
    boot: int
    session: bytes
    connection: int
    # Silent for longer than the dead-peer timeout. While CPU is short, it stays open beyond that.
    is_silent: bool = False


class KnownPeers(Struct, frozen=True, kw_only=True):
    """What this node knows about its peers when it checks a claim."""

    members: Collection[NodeId] = ()
    removed: Collection[NodeId] = ()
    # The highest boot number seen from each peer.
    boots: Mapping[NodeId, int] = {}
    live: Collection[LiveLink] = ()
    # This node has no entries or votes, and ``members`` are only the founders, who may all be gone.
    is_blank: bool = False

    def proves_recovery(self, epoch: int, by: NodeId, *, own: int) -> bool:
        """Whether peer ``by``, in ``epoch``, proves that a recovery excluded this node."""
        members = (by,) if self.is_blank else self.members
        return epochs.leaves_behind(epoch, by, own=own, members=members)


def skew_ms(claim: Claim, wall_ms: int) -> int:
    """Return how far the peer's clock is ahead of the local one, ignoring the transit time."""
    return claim.wall_ms - wall_ms


def check_peer(
    local: LocalIdentity,
    session: bytes,
    claim: Claim,
    *,
    wanted: str | None,
    wall_ms: int,
    known: KnownPeers,
) -> Refusal | None:
    """Return the reason to refuse an authenticated peer that sent ``claim``, or None.

    ``wanted`` is the dialed name or ``ANY_NAME``, and None on the accepting side. An unknown
    incarnation is accepted, because a wiped node could otherwise never rejoin. Clock skew is a
    reason only while one of the two nodes is unformed.
    """
    code = _check_identity(local, session, claim, wanted) or _check_cluster(
        local, claim, wall_ms, known
    )
    if code is not None:
        return Refusal(
            code=code, detail=max(local.epoch, claim.epoch) if code in _EPOCH_CODES else 0
        )
    return _check_live_links(claim, known)


def _check_identity(
    local: LocalIdentity, session: bytes, claim: Claim, wanted: str | None
) -> RefusalCode | None:
    if claim.node == local.node:
        return RefusalCode.SELF if claim.session == session else RefusalCode.DUPLICATE_IDENTITY
    if claim.name == local.name:
        return RefusalCode.SAME_NAME
    if (wanted and claim.name != wanted) or claim.wanted not in ("", local.name):
        return RefusalCode.OTHER_NAME
    return None


def _check_cluster(
    local: LocalIdentity, claim: Claim, wall_ms: int, known: KnownPeers
) -> RefusalCode | None:
    if local.cluster_id is None or claim.cluster_id is None:
        if abs(skew_ms(claim, wall_ms)) > CLOCK_SKEW_S_MAX * 1000:
            return RefusalCode.CLOCK_SKEW
    elif claim.cluster_id != local.cluster_id:
        return RefusalCode.OTHER_CLUSTER
    elif claim.epoch != local.epoch:
        return _check_epoch(local.epoch, claim, known)
    if claim.node in known.removed:
        return RefusalCode.REMOVED
    if claim.boot < known.boots.get(claim.node, 0):
        return RefusalCode.OLD_BOOT
    return None


def _check_epoch(own: int, claim: Claim, known: KnownPeers) -> RefusalCode:
    count = epochs.count_of(claim.epoch)
    own_count = epochs.count_of(own)
    if count < own_count:
        return RefusalCode.OLD_EPOCH
    if known.proves_recovery(claim.epoch, claim.node, own=own):
        return RefusalCode.NEW_EPOCH
    is_removed = count > own_count and claim.node in known.removed
    return RefusalCode.REMOVED if is_removed else RefusalCode.OTHER_EPOCH


def _check_live_links(claim: Claim, known: KnownPeers) -> Refusal | None:
    for link in known.live:
        if link.node == claim.node:
            if link.session == claim.session:
                if claim.connection <= link.connection:
                    return Refusal(code=RefusalCode.STALE_CONNECTION, detail=link.connection)
            # A process with a later boot number may be a disk image of the node that is still
            # running.
            elif link.boot == claim.boot or not link.is_silent:
                return Refusal(code=RefusalCode.DUPLICATE_IDENTITY)
        elif (
            name_of(link.node) == claim.name
            and not link.is_silent
            and (
                # Only a member may take a name that is in use, and only from a non-member.
                claim.node not in known.members or link.node in known.members
            )
        ):
            return Refusal(code=RefusalCode.NAME_TAKEN)
    return None
