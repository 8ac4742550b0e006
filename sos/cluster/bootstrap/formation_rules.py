"""The rules of two-phase formation: when a node may propose, promise, form and join. Pure.

A node is in one of three phases, and makes each phase durable before it reports it:

    EMPTY     The node has promised nothing.
    PREPARED  It has promised to form one cluster in one round. Only a higher round replaces the
              promise, and only if an incarnation that the promise names is gone.
    FORMED    It knows that every member has promised. This phase is final.

docs/internals/raft.md explains the protocol, and test_formation_model.py checks these
functions by exhaustive state search.
"""

from collections.abc import Mapping, Sequence
from enum import Enum
from typing import Annotated

from msgspec import Meta, Struct

from sos.base.names.node_id import name_of
from sos.base.wire import Fixed, Id, Node
from sos.raft.api import NodeId
from sos.raft.messages import MEMBERS_MAX

Round = Annotated[int, Meta(ge=0, lt=2**32)]


class Phase(Enum):
    """A node's formation phase. The values are sent on the wire."""

    EMPTY = 0
    PREPARED = 1
    FORMED = 2


class Promise(Fixed, frozen=True):
    """A node's promise to form this cluster with these incarnations in this round."""

    round_number: Round
    cluster_id: Id
    nodes: Annotated[tuple[Node, ...], Meta(max_length=MEMBERS_MAX)]


class FormationState(Struct, frozen=True, kw_only=True):
    """A node's formation state. ``promise`` is None while it is empty, and is kept once formed."""

    node: NodeId
    phase: Phase
    promise: Promise | None = None

    def __post_init__(self) -> None:
        assert (self.promise is None) == (self.phase is Phase.EMPTY)

    @property
    def round_number(self) -> int:
        return self.promise.round_number if self.promise is not None else 0


def round_to_propose(
    own: FormationState, names: Sequence[str], seen: Mapping[str, FormationState]
) -> int | None:
    """Return the round that this node may propose now, or None.

    ``names`` is the seed list, and ``seen`` has the states of the connected peers. Only the first
    seed proposes, because competing proposers can block each other. Every seed must be connected
    and unformed. A prepared proposer starts a higher round only if an incarnation in its promise is
    gone.
    """
    if name_of(own.node) != names[0] or own.phase is Phase.FORMED:
        return None
    if not _all_answer_unformed(own, names, seen):
        return None
    if own.promise is not None and not names_lost_incarnation(own.promise, own, seen):
        return None
    return 1 + max(own.round_number, *(state.round_number for state in seen.values()), 0)


def may_prepare(
    own: FormationState,
    names: Sequence[str],
    seen: Mapping[str, FormationState],
    proposer: NodeId,
    offer: Promise,
) -> bool:
    """Whether to promise ``offer`` to ``proposer``. Also True if it is already promised.

    A prepared node moves only to a higher round, and only if its promise can no longer be kept.
    """
    if own.phase is Phase.FORMED:
        return False
    if name_of(proposer) != names[0] or proposer not in offer.nodes or own.node not in offer.nodes:
        return False
    if sorted(map(name_of, offer.nodes)) != sorted(names):
        return False
    if own.promise is None:
        return all(state.phase is not Phase.FORMED for state in seen.values())
    if own.promise == offer:
        return True
    return (
        offer.round_number > own.round_number
        and _all_answer_unformed(own, names, seen)
        and names_lost_incarnation(own.promise, own, seen)
    )


def may_form(own: FormationState, seen: Mapping[str, FormationState]) -> bool:
    """Whether every node in this node's promise has made the same promise."""
    if own.phase is not Phase.PREPARED or own.promise is None:
        return False
    others = (node for node in own.promise.nodes if node != own.node)
    return all(has_promised(seen.get(name_of(node)), node, own.promise) for node in others)


def may_adopt(own: FormationState, formed: Promise) -> bool:
    """Whether a prepared node may become formed because a peer formed with the list ``formed``.

    An empty node is a wiped or new member, which ``may_join`` covers.
    """
    return own.phase is Phase.PREPARED and own.node in formed.nodes


def may_join(own: FormationState, formed: Promise, seen: Mapping[str, FormationState]) -> bool:
    """Whether to adopt a formed peer's cluster without being one of its founding members.

    Such a node counts toward no quorum until a member list names it. An empty node may always join.
    A prepared node may abandon its promise only if the promise names an incarnation that is gone
    and no connected peer has formed with it.
    """
    if own.phase is Phase.FORMED or own.node in formed.nodes:
        return False
    promise = own.promise
    if promise is None:
        return True
    is_formed = any(
        state.phase is Phase.FORMED
        and state.promise is not None
        and state.promise.cluster_id == promise.cluster_id
        for state in seen.values()
    )
    return (
        promise.cluster_id != formed.cluster_id
        and not is_formed
        and names_lost_incarnation(promise, own, seen)
    )


def has_promised(state: FormationState | None, node: NodeId, promise: Promise) -> bool:
    """Whether ``state`` shows that ``node`` made ``promise``.

    A formed node does not keep its round number, but the cluster id is unique to the round.
    """
    if state is None or state.node != node or state.promise is None:
        return False
    if state.phase is Phase.FORMED:
        return (state.promise.cluster_id, state.promise.nodes) == (
            promise.cluster_id,
            promise.nodes,
        )
    return state.promise == promise


def _all_answer_unformed(
    own: FormationState, names: Sequence[str], seen: Mapping[str, FormationState]
) -> bool:
    others = (seen.get(name) for name in names if name != name_of(own.node))
    return all(state is not None and state.phase is not Phase.FORMED for state in others)


def names_lost_incarnation(
    promise: Promise, own: FormationState, seen: Mapping[str, FormationState]
) -> bool:
    """Whether a node in ``promise`` has been replaced by a new incarnation of the same name."""
    present = {name_of(own.node): own.node} | {name: state.node for name, state in seen.items()}
    return any(present.get(name_of(node), node) != node for node in promise.nodes)
