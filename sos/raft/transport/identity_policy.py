"""This node's identity and its knowledge of peers, applied to each handshake.

``identity_rules`` has the decision itself. This module keeps the state that the rules need, and
records what refusals reveal about this node: that it was removed, rolled back, duplicated or left
out of a recovery.
"""

from collections.abc import Callable, Collection
from copy import replace
from typing import Final

from sos.base.limits import PEER_CONFLICT_S_MAX
from sos.base.timing.clock import Clock, IdSource
from sos.peer.handshake import ANY_NAME, Claim
from sos.peer.refusals import Refusal, RefusalCode
from sos.raft.api import NodeId
from sos.raft.transport.boot_numbers import PeerBoots
from sos.raft.transport.connection import Ended
from sos.raft.transport.identity_rules import KnownPeers, LiveLink, LocalIdentity, check_peer

_SESSION_BYTES: Final = 8
# Added to the boot number of a rolled-back peer. No disk is started this many times.
_BOOTS_REFUSED: Final = 1 << 20
# Refusals that mean that the cluster has gone on without the refused node.
_SUPERSEDED: Final = frozenset({RefusalCode.OLD_BOOT, RefusalCode.REMOVED})


class IdentityPolicy:
    """Makes this node's claims, checks those of peers, and interprets their refusals."""

    def __init__(
        self,
        *,
        identity: LocalIdentity,
        boots: PeerBoots,
        clock: Clock,
        ids: IdSource,
        left_behind: Callable[[int, NodeId], None] | None,
    ) -> None:
        self.identity = identity
        self.members: frozenset[NodeId] = frozenset()
        self.removed: frozenset[NodeId] = frozenset()
        self.is_serving = False
        self.is_blank = False
        self.dialed_by: Claim | None = None
        self.duplicate_seen_by: set[str] = set()
        self.superseded_by: dict[NodeId, RefusalCode] = {}
        # When each peer first refused this node as a duplicate.
        self._duplicate_since: dict[str, float] = {}
        self._boots = boots
        self._clock = clock
        self._left_behind = left_behind
        self._session = ids.random_bytes(_SESSION_BYTES)

    def claim(self, number: int, wanted: str) -> Claim:
        """Return this node's claim for connection attempt ``number``."""
        identity = self.identity
        return Claim(
            node=identity.node,
            boot=identity.boot,
            cluster_id=identity.cluster_id,
            epoch=identity.epoch,
            session=self._session,
            wall_ms=self._clock.wall_ms(),
            connection=number,
            wanted=wanted,
        )

    def check(
        self, claim: Claim, *, wanted: str | None, live: Collection[LiveLink]
    ) -> Refusal | None:
        """Return the refusal to send for a peer's claim, or None if the rules accept it."""
        if claim.cluster_id is not None and claim.wanted in (ANY_NAME, self.identity.name):
            self.dialed_by = claim
        refusal = check_peer(
            self.identity,
            self._session,
            claim,
            wanted=wanted,
            wall_ms=self._clock.wall_ms(),
            known=self._known_peers(live),
        )
        if refusal is None:
            return None
        self._report_new_epoch(refusal, claim.node)
        if refusal.code in _SUPERSEDED and claim.epoch == self.identity.epoch:
            refusal = replace(refusal, detail=int(self.is_serving))
        return replace(refusal, node=self.identity.node)

    def record_boot(self, claim: Claim) -> None:
        """Durably record the boot number of a peer that is about to be accepted."""
        self._boots.saw(claim.node, claim.boot)

    def refuse_disk(self, claim: Claim) -> None:
        """Refuse every later start of the disk that the peer now runs on."""
        self._boots.saw(claim.node, claim.boot + _BOOTS_REFUSED)

    def reset_boots(self, claims: Collection[Claim]) -> None:
        """Forget all boot numbers except those in ``claims``."""
        self._boots.reset({claim.node: claim.boot for claim in claims})

    def take_refusal(self, refusal: Refusal) -> Ended:
        """Record what a peer's refusal says about this node, and return the reason to close."""
        if refusal.node in self.removed:  # A removed node's refusal has no authority.
            removed = Refusal(code=RefusalCode.REMOVED)
            return Ended(removed.text, refusal=removed.code)
        received = refusal.mirrored
        if received.code is RefusalCode.NEW_EPOCH:
            if self.is_left_behind(received.detail, received.node):
                self._report_new_epoch(received, received.node)
            else:
                received = replace(received, code=RefusalCode.OTHER_EPOCH)
        if received.code in _SUPERSEDED and received.detail:
            self.superseded_by[received.node] = received.code
        # A refusal from the duplicate itself does not show which process is the original.
        is_from_duplicate = refusal.node == self.identity.node
        return Ended(
            received.text_for_refused,
            refusal=received.code,
            by_peer=not is_from_duplicate,
            detail=received.detail,
        )

    def is_left_behind(self, epoch: int, by: NodeId) -> bool:
        """Whether peer ``by``, in ``epoch``, proves that a recovery excluded this node."""
        return self._known_peers(()).proves_recovery(epoch, by, own=self.identity.epoch)

    def refused_as_duplicate(self, name: str, *, dialed_at: float, now: float) -> None:
        """Record that peer ``name`` is connected to another process with this node's identity.

        The peer may still hold the connection from this node's previous start. Only a refusal of
        a much later dial proves that a second process is running.
        """
        since = self._duplicate_since.setdefault(name, now)
        if dialed_at - since > PEER_CONFLICT_S_MAX:
            self.duplicate_seen_by.add(name)

    def accepted_by(self, name: str) -> None:
        """Forget that peer ``name`` refused this node as a duplicate."""
        self._duplicate_since.pop(name, None)

    def _known_peers(self, live: Collection[LiveLink]) -> KnownPeers:
        # A non-member does not enforce boot numbers. The members' votes and acknowledgements were
        # not made to it, and its numbers may predate a recovery.
        is_outsider = self.members and self.identity.node not in self.members
        boots = {} if is_outsider else self._boots.highest
        return KnownPeers(
            members=self.members,
            removed=self.removed,
            boots=boots,
            live=live,
            is_blank=self.is_blank,
        )

    def _report_new_epoch(self, refusal: Refusal, by: NodeId) -> None:
        if refusal.code is RefusalCode.NEW_EPOCH and self._left_behind is not None:
            self._left_behind(refusal.detail, by)
